"""raftctl as a separate process: behaviour without an equivalent in etcdctl, and how it starts and stops."""

import importlib
import os
import re
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
import grpc
import pytest

from raftctl.flags import GLOBAL_OPTIONS
from raftctl.main import PLACES, TASKS
from raftctl.main import raftctl as command_line
from raftkv import ETCD_API_VERSION, __version__
from raftkv.admin.commands import wal
from raftkv.client import Client
from tests.integration.cli.keys import ALSO_ON_ETCD
from tests.support.certificates import Authority
from tests.support.faults.faulty import answer, blackhole, close, faulty, refusing, silence
from tests.support.programs import stand_in, zygote
from tests.support.programs.in_process import raftctl as run
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, Result, environment
from tests.support.programs.raftctl import raftctl as run_from_scratch
from tests.support.programs.servers import serve_tls


def commands(group: click.Group = command_line, path: str = "raftctl") -> Iterator[tuple[str, click.Command]]:
    yield path, group
    # A group may have an argument before its commands.
    for argument in (one for one in group.params if isinstance(one, click.Argument)):
        path = f"{path} {argument.metavar}"
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        assert command.name == name
        if isinstance(command, click.Group):
            yield from commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


COMMANDS = dict(commands())
TERMINAL = {"TERM": "dumb", "COLUMNS": "100"}


@pytest.mark.parametrize("path", COMMANDS)
def test_the_help_of_every_command_has_an_example(path: str) -> None:
    result = run(*path.split()[1:], "--help", **TERMINAL)
    text = result.stdout.decode()
    assert result.status == 0
    assert text.startswith(f"Usage: {path} ")
    example = re.search(r"Examples?:\n((?: {4}.+\n)+)", text)
    assert example is not None, text
    # The help of a group may have an example of one of its commands.
    assert path in example[1].replace("\n", " ")
    assert "`raftctl options`" in text


def test_global_flags_are_listed_unless_hidden() -> None:
    listed = run("options").stdout.decode()
    for option in GLOBAL_OPTIONS:
        name = max(option.opts, key=len)
        assert (f"{name} " in listed) != option.hidden


def test_help_and_version_start_without_grpc_and_asyncio() -> None:
    """The client and the modules of the commands take several times as long to import as the rest of raftctl."""
    script = (
        "import sys; from raftctl.main import main; sys.argv = ['raftctl', sys.argv[1]]\n"
        "try: main()\nexcept SystemExit: pass\n"
        "print(*sorted(sys.modules), file=sys.stderr)"
    )
    for argument in ("version", "--help"):
        done = subprocess.run(
            [sys.executable, "-c", script, argument],
            env=environment(),
            capture_output=True,
            text=True,
            timeout=BOUND_SECONDS,
            check=True,
        )
        loaded = set(done.stderr.split())
        assert not loaded & {f"raftctl.commands.{place.module}" for place in PLACES.values()}
        assert not loaded & {"grpc", "asyncio", "google.protobuf.message"}
        assert not loaded & {"raftkv.client", "raftkv.pb.rpc_pb2"}


def test_the_list_of_commands_matches_their_help() -> None:
    for name, place in PLACES.items():
        command = getattr(importlib.import_module(f"raftctl.commands.{place.module}"), place.name)
        assert command.name == name
        assert not command.hidden
        assert place.summary == command.get_short_help_str()


def test_the_help_lists_each_command_under_one_task() -> None:
    text = run("--help", **TERMINAL).stdout.decode()
    sections = {task: text.split(f"\n{task}:\n")[1].partition("\n\n")[0] for task in TASKS}
    listed = [name for section in sections.values() for name in re.findall(r"^  (\S+)", section, re.MULTILINE)]
    assert sorted(listed) == command_line.list_commands(click.Context(command_line))


@pytest.mark.parametrize("columns", [30, 50, 80, 200])
def test_no_list_of_commands_cuts_a_description_short(columns: int) -> None:
    for group in (wal, *(one for one in COMMANDS.values() if isinstance(one, click.Group))):
        context = click.Context(group, terminal_width=columns)
        # Lines may also break at a hyphen, so all white space is ignored.
        shown = "".join(group.get_help(context).split())
        for name in group.list_commands(context):
            sentence = re.split(r"(?<=\.)\s", group.get_command(context, name).help)[0]
            assert name + "".join(sentence.split()) in shown


def test_version() -> None:
    result = run_from_scratch("version")
    assert result.stdout.decode() == f"raftctl version: {__version__}\nAPI version: {ETCD_API_VERSION[:3]}\n"


def test_a_command_without_arguments_shows_its_help() -> None:
    for arguments in ((), ("member",), ("endpoint",)):
        result = run(*arguments)
        assert (result.status, result.stderr) == (0, "")
        assert result.stdout == run(*arguments, "--help").stdout


def test_a_command_can_be_abbreviated_if_it_is_unique() -> None:
    """etcd's own documentation uses `etcdctl compact`."""
    assert run("vers").stdout == run("version").stdout
    assert run("help", "compact").stdout == run("compaction", "--help").stdout
    assert run("help", "snap", "sav").stdout == run("snapshot", "save", "--help").stdout
    assert run("member", "rem").stderr.startswith("Error: missing argument MEMBER\nRun 'raftctl member remove ")
    assert run("snapshot", "s").status == run("e").status == 1


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_prints_a_script(shell: str) -> None:
    result = run("completion", shell)
    assert result.status == 0
    assert b"_RAFTCTL_COMPLETE" in result.stdout


def test_commands_and_flags_are_completed() -> None:
    def complete(words: str, number: int) -> list[str]:
        variables = {"_RAFTCTL_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": str(number)}
        return run(**variables).stdout.decode().split()

    assert complete("raftctl end", 1) == ["plain,endpoint"]
    assert complete("raftctl endpoint st", 2) == ["plain,status"]
    assert complete("raftctl get --pre", 2) == ["plain,--prefix"]
    assert complete("raftctl put --tt", 2) == ["plain,--ttl"]


def test_a_flag_takes_precedence_over_its_variables(live: str) -> None:
    with refusing() as dead:
        assert run_from_scratch("put", "env", "1", RAFTCTL_ENDPOINTS=live).status == 0
        assert run("get", "env", RAFTCTL_ENDPOINTS=f"{dead},http://{live}", RAFTCTL_HEX="true").stdout == (
            b"\\x65\\x6e\\x76\n\\x31\n"
        )
        variables = {"RAFTCTL_ENDPOINTS": dead, "RAFTCTL_WRITE_OUT": "json", "RAFTCTL_HEX": "1"}
        expected = b"env\n1\n"
        assert run("--endpoints", live, "-w", "simple", "--hex=false", "get", "env", **variables).stdout == expected
        assert run("get", "env", "--endpoints", live, "-w", "simple", "--hex=false", **variables).stdout == expected
        # raftctl's variables take precedence over etcdctl's, and an empty one counts as unset.
        etcdctls = {"ETCDCTL_ENDPOINTS": live, "ETCDCTL_WRITE_OUT": "json", "ETCDCTL_HEX": "true"}
        assert run("get", "env", **etcdctls).stdout.startswith(b'{"header"')
        both = etcdctls | {"RAFTCTL_ENDPOINTS": "", "RAFTCTL_WRITE_OUT": "simple", "RAFTCTL_HEX": "false"}
        assert run("get", "env", **both).stdout == expected


@pytest.mark.parametrize(
    ("variable", "value", "error"),
    [
        ("RAFTCTL_COMMAND_TIMEOUT", "5", '"5" is not a duration with units, such as 300ms, 5s or 1m30s'),
        ("ETCDCTL_HEX", "maybe", '"maybe" is neither true nor false'),
    ],
)
def test_an_invalid_variable_is_an_error(variable: str, value: str, error: str) -> None:
    result = run("get", "a", **{variable: value})
    assert (result.status, result.stderr) == (1, f"Error: {variable}: {error}\n")


@pytest.mark.parametrize(
    ("arguments", "status", "error"),
    [
        (["--cacert", "ca.pem"], 128, "--cacert: cannot read ca.pem"),
        (["--cert", "c.pem", "--key", "k.pem"], 128, "--cert: cannot read c.pem"),
        (["--endpoints", "unixs://a"], 128, "endpoint unixs://a: TLS on Unix sockets is not supported, use https://"),
        (["--endpoints", "a"], 128, "endpoint a has no port: write host:port or http://host:port"),
        (["--endpoints", ","], 2, "--endpoints is empty: give at least one host:port"),
    ],
)
def test_invalid_and_unsupported_flags_are_errors(arguments: list[str], status: int, error: str) -> None:
    for line in ([*arguments, "get", "a"], ["get", "a", *arguments]):
        result = run(*line)
        assert (result.status, result.stdout, result.stderr) == (status, b"", f"Error: {error}\n")


def test_the_error_for_an_unknown_flag_refers_to_the_help() -> None:
    result = run("member", "list", "--nosuch")
    assert result.stderr == "Error: unknown flag --nosuch\nRun 'raftctl member list --help' for usage.\n"
    assert run("member", "nosuch").status == 1
    assert run("completion", "powershell").status == 1


@pytest.mark.parametrize("duration", ["0", "-1s"])
def test_a_command_timeout_must_be_positive(duration: str) -> None:
    problem = f"--command-timeout: {duration} leaves no time for a request: give a positive duration, such as 30s"
    assert run(f"--command-timeout={duration}", "get", "a") == (1, b"", f"Error: {problem}\n")


def test_unreachable_endpoints_are_listed_with_their_errors() -> None:
    with refusing() as one, blackhole() as two:
        result = run("--endpoints", f"{one},{two}", "--command-timeout", "1s", "put", "a", "1")
    assert (result.status, result.stderr) == (
        1,
        f"{one}: connection refused\n{two}: no response\nError: could not connect to {one}, {two}\n",
    )


def test_endpoints_can_be_unix_sockets(tmp_path: Path) -> None:
    path = tmp_path / "member.sock"
    result = run("--endpoints", f"unix://{path}", "--command-timeout", "1s", "put", "a", "1")
    address = f"unix:{path}"
    reason = f"{address}: no such file or directory"
    assert (result.status, result.stderr) == (1, f"{reason}\nError: could not connect to {address}\n")

    # An empty message is a valid response.
    handler = grpc.method_handlers_generic_handler(
        "etcdserverpb.KV", {"Put": grpc.unary_unary_rpc_method_handler(lambda request, context: b"")}
    )
    server = grpc.server(ThreadPoolExecutor(1), handlers=[handler])
    server.add_insecure_port(address)
    server.start()
    try:
        assert run("--endpoints", f"unix://{path}", "put", "a", "1").stdout == b"OK\n"
    finally:
        server.stop(None).wait()


def test_a_tls_error_is_reported_in_one_line_per_endpoint(tmp_path: Path, live: str) -> None:
    """The log lines of gRPC, such as "Handshake failed", are not printed."""
    authority, other = Authority(tmp_path / "ca"), Authority(tmp_path / "other")
    certificate, key = map(str, authority.issue("me"))
    other_certificate, other_key = map(str, other.issue("them"))
    files = ("--cacert", str(authority.file), "--cert", certificate, "--key", key)
    other_pair, other_name = ("--cert", other_certificate, "--key", other_key), ("--tls-server-name", "other")
    with serve_tls(tmp_path / "member", authority) as plain, refusing() as closed:
        endpoint = f"https://{plain}"
        closed_by = f"{endpoint}: the server closed the connection: "
        cases = {
            f"{plain}: the server closed the connection: if it uses TLS, write https://": [plain],
            f"{endpoint}: the server's certificate is not trusted: ": [endpoint, "--cacert", str(other.file)],
            f"{endpoint}: the server's certificate is not valid for this host": [endpoint, *files, *other_name],
            f"{closed_by}it may require a client certificate": [endpoint, *files[:2]],
            f"{closed_by}it may not trust the client certificate": [endpoint, *files[:2], *other_pair],
            f"https://{closed}: connection refused": [f"https://{closed}", *files],
            f"https://{live}: the server does not use TLS: write http://": [f"https://{live}", *files],
        }

        def connect(arguments: list[str]) -> Result:
            # Only a new interpreter can show gRPC's log. It has lines about each failed handshake.
            runner = run_from_scratch if str(other.file) in arguments else zygote.raftctl
            return runner("--command-timeout", "3s", "--endpoints", *arguments, "get", "a")

        with ThreadPoolExecutor(len(cases)) as pool:
            for (reason, arguments), done in zip(cases.items(), pool.map(connect, cases.values()), strict=True):
                detail, last = done.stderr.splitlines()
                assert detail.startswith(reason)
                assert (done.status, last) == (1, f"Error: could not connect to {arguments[0]}")
        error = f"Error: the key {other_key} does not match the certificate {certificate}\n"
        assert run("--endpoints", endpoint, *files[:5], other_key, "get", "a") == (128, b"", error)


def test_a_snapshot_that_cannot_be_written_is_reported_in_one_line(tmp_path: Path) -> None:
    """Removing the incomplete file fails as well."""
    (tmp_path / "file").touch()
    done = run("snapshot", "save", str(tmp_path / "file" / "s.db"))
    assert done.stderr == f"Error: could not write {tmp_path}/file/s.db: not a directory\n"
    assert done.status == 5


def test_an_unknown_outcome_is_reported() -> None:
    note = "the request was sent, but there was no response: it may have taken effect, and was not sent again\n"
    with faulty(close) as server:
        result = run("--endpoints", server.endpoint, "--dial-timeout", "30s", "put", "a", "1")
        assert result.status == 1
        assert result.stderr.startswith(f"{note}Error: ")
        assert len(server.requests) == 1
    with faulty(silence) as server:
        result = run("--endpoints", server.endpoint, "--command-timeout", "3s", "del", "a")
        assert (result.status, result.stderr) == (1, f"{note}Error: no response within --command-timeout\n")
    with faulty(answer(14, "etcdserver: no leader")) as server:
        result = run("--endpoints", server.endpoint, "--command-timeout", "5s", "put", "a", "1")
        assert (result.status, result.stderr) == (1, "Error: etcdserver: no leader\n")
        assert len(server.requests) > 1


def test_debug_shows_settings_but_no_secrets(live: str) -> None:
    result = run("--debug", "--endpoints", live, "--user", "root:s3cret", "--password", "s3cret", "get", "nothing")
    assert result.status == 0
    assert f"RAFTCTL_ENDPOINTS={live}\n" in result.stderr
    assert "RAFTCTL_USER=***\n" in result.stderr
    assert "s3cret" not in result.stderr
    failed = run("--debug", "--endpoints", live, "get", "a", "--rev", "99999")
    assert "Traceback" in failed.stderr
    assert failed.stderr.endswith("Error: etcdserver: mvcc: required revision is a future revision\n")


def test_count_only(live: str) -> None:
    with Client(live) as client:
        for number in range(3):
            client.put(f"count/{number}", "v")
    arguments = ["--endpoints", live, "get", "count/", "--prefix", "--count-only"]
    assert run(*arguments).stdout == b"3\n"
    assert run(*arguments, "-w", "fields").stdout.endswith(b'"More" : false\n"Count" : 3\n')
    refused = run(*arguments, "-w", "json")
    assert (refused.status, refused.stderr) == (128, "Error: --count-only requires --write-out simple or fields\n")
    both = run(*arguments, "--keys-only")
    assert both.status == 128


def test_an_unsupported_output_format_is_reported_before_anything_is_written(live: str) -> None:
    result = run("--endpoints", live, "put", "unwritten", "1", "-w", "table")
    assert (result.status, result.stderr) == (
        4,
        "Error: --write-out table is not supported by this command: use simple or json\n",
    )
    assert run("--endpoints", live, "get", "unwritten").stdout == b""


@ALSO_ON_ETCD
def test_txn_compares_leases_and_rejects_unknown_operators(live: str) -> None:
    matching = run("--endpoints", live, "txn", stdin=b'lease("no") = "0"\n\nput \'it is\' "a\\n"\n\n\n')
    # Like etcd, it treats the lease of a missing key as 0.
    assert matching.stdout == b"SUCCESS\n\nOK\n"
    assert run("--endpoints", live, "get", "it is").stdout == b"it is\na\n\n"
    unknown = run("--endpoints", live, "txn", stdin=b'mod("k") == "0"\n\n\n\n')
    assert (unknown.status, unknown.stderr) == (
        3,
        "Error: line 1: unknown operator ==, expected =, !=, < or >\n",
    )


def test_txn_reads_from_a_file(live: str, tmp_path: Path) -> None:
    file = tmp_path / "transaction"
    file.write_bytes(b"\nput file 1\n\n\n")
    with file.open("rb") as source:
        done = subprocess.run(
            [stand_in.raftctl(), "--endpoints", live, "txn"],
            stdin=source,
            capture_output=True,
            env=environment(),
            timeout=BOUND_SECONDS,
            check=True,
        )
    assert done.stdout == b"SUCCESS\n\nOK\n"


def start(*arguments: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [stand_in.raftctl(), *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=environment(),
    )


def test_a_large_range_is_streamed_at_one_revision(live: str) -> None:
    """Writes after the first line has been printed are not visible."""
    value = b"v" * 50_000
    with Client(live, timeout=30.0) as client, stored_keys(client, value) as count:
        process = start("--endpoints", live, "get", "stream/", "--prefix")
        assert process.stdout is not None
        first = process.stdout.readline()
        assert process.poll() is None, (
            "the range does not fit into the buffers, so the process must wait for its reader"
        )
        assert client.delete(prefix="stream/") == count
        lines = [first, *process.stdout.read().splitlines(keepends=True)]
        assert process.wait(BOUND_SECONDS) == 0
        process.communicate()
    assert lines[0::2] == [b"stream/%03d\n" % number for number in range(count)]
    assert set(lines[1::2]) == {value + b"\n"}


@ALSO_ON_ETCD
def test_a_streamed_range_respects_the_limit(live: str) -> None:
    with Client(live, timeout=30.0) as client, stored_keys(client, b"v") as count:
        arguments = ["--endpoints", live, "get", "stream/", "--prefix", "--keys-only"]
        assert run(*arguments).stdout.count(b"stream/") == count
        assert run(*arguments, "--limit", "100").stdout.count(b"stream/") == 100
        whole = run(*arguments, "-w", "fields").stdout
        assert whole.endswith(b'"More" : false\n"Count" : %d\n' % count)


class stored_keys:
    """200 keys under stream/, which are deleted at the end."""

    def __init__(self, client: Client, value: bytes) -> None:
        self._client, self._value = client, value

    def __enter__(self) -> int:
        for number in range(200):
            self._client.put(f"stream/{number:03}", self._value)
        return 200

    def __exit__(self, *_: object) -> None:
        self._client.delete(prefix="stream/")


def test_a_closed_pipe_ends_a_command_without_an_error(live: str) -> None:
    with Client(live, timeout=30.0) as client, stored_keys(client, b"v" * 50_000):
        process = start("--endpoints", live, "get", "stream/", "--prefix")
        assert process.stdout is not None
        process.stdout.readline()
        process.stdout.close()
        process.stdout = None
        _, errors = process.communicate(timeout=BOUND_SECONDS)
    assert (process.returncode, errors) == (-signal.SIGPIPE, b"")


def test_an_interrupt_ends_a_command(live: str) -> None:
    process = start("--endpoints", live, "txn", "-i")
    assert process.stdout is not None
    assert process.stdin is not None
    assert process.stdout.readline() == b"compares:\n"
    process.send_signal(signal.SIGINT)
    _, errors = process.communicate(timeout=BOUND_SECONDS)
    assert process.returncode == -signal.SIGINT
    assert b"Traceback" not in errors


def test_an_interrupt_ends_a_health_check_without_output() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(BOUND_SECONDS)
        endpoint = f"127.0.0.1:{listener.getsockname()[1]}"
        process = start("--endpoints", endpoint, *LONG_TIMEOUTS, "endpoint", "health")
        with listener.accept()[0]:
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=BOUND_SECONDS) == (b"", b"")
        assert process.returncode == -signal.SIGINT


def test_interactive_txn_prompts_for_each_part(live: str) -> None:
    process = start("--endpoints", live, "txn", "--interactive")
    assert process.stdout is not None
    assert process.stdin is not None
    try:
        for prompt in (b"compares:\n", b"success requests (get, put, del):\n", b"failure requests (get, put, del):\n"):
            ready, _, _ = select.select([process.stdout], [], [], BOUND_SECONDS)
            assert ready, "no prompt"
            assert os.read(process.stdout.fileno(), 100) == prompt
            process.stdin.write(b"\n")
            process.stdin.flush()
        assert process.communicate(timeout=BOUND_SECONDS)[0] == b"SUCCESS\n"
    finally:
        process.kill()
        process.wait()


@pytest.mark.parametrize("arguments", [[], ["put"], ["snapshot"], ["snapshot", "save"]])
def test_help_and_the_help_flag_print_the_same(arguments: list[str]) -> None:
    command, flag = run("help", *arguments), run(*arguments, "--help")
    assert (command.status, command.stdout, command.stderr) == (0, flag.stdout, "")
    assert " ".join(["raftctl", *arguments]).encode() in command.stdout


def test_help_for_an_unknown_command_shows_all_commands_like_etcdctl() -> None:
    done = run("help", "nope")
    assert (done.status, done.stdout) == (0, run("help").stdout)
    assert done.stderr == "unknown command nope\n"
    assert run("help", "member", "nope").stdout == run("member", "--help").stdout
