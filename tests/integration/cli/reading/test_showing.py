"""What raftctl shows in a terminal, for jq and in diffs, and the command lines that people copy."""

import base64
import contextlib
import json
import pty
import re
import shlex
import tty
from collections.abc import Iterator
from pathlib import Path

import h2.connection
import pytest
import yaml

from raftctl.kubernetes.compression import compress
from raftkv.client import Client
from raftkv.pb.rpc_pb2 import SnapshotResponse
from tests.integration.cli.streaming import Running
from tests.support.certificates import Authority
from tests.support.faults.faulty import FaultyServer, faulty
from tests.support.paths import ROOT
from tests.support.programs import in_process, stand_in, zygote
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, Result, environment
from tests.support.programs.servers import serve, serve_tls

SAMPLES = json.loads((ROOT / "tests/unit/raftctl/kubernetes/data/cluster.json").read_text())
OBJECTS = {one["key"]: base64.b64decode(one["value"]) for one in SAMPLES}
DEPLOYMENT, GADGET = "/registry/deployments/shop/d", "/registry/example.com/gadgets/shop/g"
OTHERS = {
    b"x/binary\x1b[2J\n": b"\x00\xff\x0e\x9b" + "\x9b\u202e".encode(),
    b"x/encrypted": b"k8s:enc:aesgcm:v1:key:\xff\x1b",
    b"x/json": b'{"b": 1,  "a": 2}',
    b"x/number": b'{"a": 1e999}',
    b"x/text": "two\tlines\n\u00a0é \\".encode(),
    b"x/\xff": b"",
}
NOTE = "Note: control bytes are escaped in a terminal; a pipe gets them unchanged\n"


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("server")) as endpoint, Client(endpoint, timeout=60) as client:
        for key, value in (OBJECTS | OTHERS).items():
            client.put(key, value)
        yield endpoint


def raftctl(live: str, line: str, stdin: bytes = b"") -> Result:
    return in_process.raftctl("--endpoints", live, *LONG_TIMEOUTS, *shlex.split(line), stdin=stdin)


def on_terminal(live: str, line: str, *, until: bytes = b"", **variables: str) -> bytes:
    """Return what a command writes to a terminal, up to its end or to the text `until`."""
    ours, theirs = pty.openpty()
    tty.setraw(theirs)
    command, shown = ("raftctl", "--endpoints", live, *LONG_TIMEOUTS, *shlex.split(line)), b""
    with open(theirs, "r+b", buffering=0) as terminal:
        process = zygote.Forked(command, environment(**variables), [terminal] * 3, zygote.RAFTCTL_MODULES)
    # Reading from a terminal whose other end is closed is an error.
    with open(ours, "rb", buffering=0) as screen, contextlib.suppress(OSError):
        while not (until and until in shown) and (data := screen.read(65536)):
            shown += data
        process.kill()
    process.wait(BOUND_SECONDS)
    return shown


def test_a_terminal_shows_objects_as_yaml(live: str) -> None:
    expected = {key: f"{key}\n".encode() + raftctl(live, f"get {key} -w yaml").stdout for key in OBJECTS}
    everything = on_terminal(live, "get /registry --prefix --show-managed-fields")
    assert everything == b"".join(expected[key] for key in sorted(OBJECTS))
    brief = {key: re.sub(rb"  managedFields:\n(  [ -].*\n)+", b"", text) for key, text in expected.items()}
    assert brief[GADGET] != expected[GADGET]
    assert on_terminal(live, f"get {GADGET} --print-value-only") == brief[GADGET].partition(b"\n")[2]
    event = b"PUT\n" + brief[DEPLOYMENT]
    assert on_terminal(live, f"watch {DEPLOYMENT} --rev 1", until=event[-60:]) == event


def test_a_terminal_gets_no_control_bytes(live: str) -> None:
    assert on_terminal(live, "get x/ --prefix").decode() == NOTE + (
        "x/binary\\x1b[2J\\n\n\\x00\\xff\\x0e\\x9b\\u009b\\u202e\n"
        "x/encrypted\nencrypted (aesgcm v1 key)\n"
        'x/json\n{"b": 1,  "a": 2}\nx/number\n{"a": 1e999}\n'
        "x/text\ntwo\tlines\n\u00a0é \\\n"
        "x/\\xff\n\n"
    )
    raftctl(live, "put old", stdin=b"\x1b[2J")
    assert on_terminal(live, "del old --prev-kv").decode() == f"1\n{NOTE}old\n\\x1b[2J\n"


def test_errors_and_warnings_do_not_pass_on_stored_control_bytes(live: str, tmp_path: Path) -> None:
    file, key = tmp_path / "object.yaml", "/registry/example.com/traps/\x1b[2J\x9b"
    stored = {"apiVersion": "example.com/v1", "kind": "Trap", "metadata": {"name": key.rpartition("/")[2]}}
    with Client(live, timeout=60) as client:
        client.put(key, json.dumps(stored))
        try:
            file.write_bytes(raftctl(live, f"get {key} -w yaml").stdout)
            shown = on_terminal(live, f"put -f {file}")
            client.put(key, b"k8s:enc:\x1b[2J:v1:key:")
            shown += on_terminal(live, f"put -f {file}")
        finally:
            client.delete(key)
    lines = shown.decode().split("\n")
    assert [line.partition(":")[0] for line in lines[-4:]] == ["Warning", "OK", "Error", ""]
    assert (shown.decode().replace("\n", "").replace("\t", "").isprintable(), shown.count(rb"\x1b[2J")) == (True, 5)


def test_only_pipes_get_the_stored_bytes(live: str) -> None:
    stored = {key.encode(): value for key, value in OBJECTS.items()} | OTHERS
    expected = b"".join(b"%b\n%b\n" % item for item in sorted(stored.items()))
    assert raftctl(live, "get / y") == (0, expected, "")
    assert on_terminal(live, "get x/ --prefix -w simple").startswith(b"x/binary\\x1b[2J\\n\n\\x00\\xff")
    assert on_terminal(live, f"get {GADGET}", ETCDCTL_WRITE_OUT="simple") == raftctl(live, f"get {GADGET}").stdout
    assert on_terminal(live, "get x/json --hex") == raftctl(live, "get x/json --hex").stdout


def records(result: Result) -> list[dict[str, object]]:
    assert (result.status, result.stderr) == (0, "")
    return [json.loads(line, parse_constant=pytest.fail) for line in result.stdout.splitlines()]


def test_decoded_objects_are_those_of_kubectl(live: str) -> None:
    found = records(raftctl(live, "get /registry/ --prefix -w decoded"))
    for record in found:
        assert record["value"]["metadata"].pop("resourceVersion") == str(record["mod_revision"])
    for one in SAMPLES:
        one["kubectl"]["metadata"].pop("resourceVersion", None)
    assert {one["key"]: one["value"] for one in found} == {one["key"]: one["kubectl"] for one in SAMPLES}


def test_other_decoded_values_are_json_text_or_base64(live: str) -> None:
    found = records(raftctl(live, "get x/ --prefix -w decoded"))
    assert [record.get("value") for record in found] == [
        *(None, None, {"b": 1, "a": 2}, '{"a": 1e999}', OTHERS[b"x/text"].decode(), "")
    ]
    assert base64.b64decode(found[1]["value_base64"]) == OTHERS[b"x/encrypted"]
    assert found[1]["note"] == "encrypted by the API server (aesgcm v1 key)"
    assert base64.b64decode(found[-1]["key_base64"]) == b"x/\xff"


def test_every_line_of_a_decoded_watch_is_json(live: str) -> None:
    with Client(live, timeout=60) as client:
        first = client.put("watched", OBJECTS[DEPLOYMENT])
        client.delete("watched")
    with Running([stand_in.raftctl(), "--endpoints", live, "watch", "-i", "-w", "decoded"]) as watch:
        watch.write_line(f"watch watched --rev {first} --prev-kv")
        printed = watch.until(rb'"DELETE".*\n')
        watch.write_line("progress")
        put, delete, progress, *_ = map(json.loads, (printed + watch.until(rb"\n")).splitlines())
    assert (put["type"], put["value"]["kind"], delete["prev_kv"]["value"]) == ("PUT", "Deployment", put["value"])
    assert progress == {"type": "PROGRESS", "revision": first + 1}


def test_keys_only_lists_the_keys(live: str) -> None:
    assert yaml.safe_load(raftctl(live, "get /registry --prefix --keys-only -w yaml").stdout) == sorted(OBJECTS)
    assert raftctl(live, "get none --keys-only -w yaml").stdout == b"[]\n"
    (record,) = records(raftctl(live, "get x/json --keys-only -w decoded"))
    assert list(record) == ["key", "create_revision", "mod_revision", "version"]


def test_revert_shows_the_diff_of_objects(live: str) -> None:
    with Client(live, timeout=60) as client:
        client.put("undo/encoding", OBJECTS[DEPLOYMENT])
        then = client.put("undo/object", OBJECTS[DEPLOYMENT])
        client.put("undo/encoding", compress(OBJECTS[DEPLOYMENT]))
    edited = raftctl(live, "get undo/object -w yaml").stdout.replace(b"\n  replicas: 0\n", b"\n  replicas: 3\n")
    assert raftctl(live, "put undo/object -f - --force", stdin=edited).status == 0
    printed = raftctl(live, f"revert undo/ --prefix --rev {then} --dry-run").stdout.decode()
    changed = re.findall(r"^[-+](?:\(binary|  .*)", printed, re.MULTILINE)
    assert changed == [
        "-(binary",
        "+(binary",
        "-  generation: 2",
        "+  generation: 1",
        "-  replicas: 3",
        "+  replicas: 0",
    ]


def test_the_error_for_a_deleted_object_names_the_revert_that_brings_it_back(live: str) -> None:
    with Client(live, timeout=60) as client:
        client.put("gone object", OBJECTS[DEPLOYMENT])
        saved = raftctl(live, "get 'gone object' -w yaml").stdout
        client.delete("gone object")
        advice = re.search("`raftctl (revert .*)`", raftctl(live, "put 'gone object' -f -", stdin=saved).stderr)
        assert raftctl(live, f"{advice[1]} --yes --force").status == 0
        assert client.get("gone object").value == OBJECTS[DEPLOYMENT]


def test_a_snapshot_on_standard_output_is_what_revert_goes_back_to(live: str, tmp_path: Path) -> None:
    file = tmp_path / "backup.db"
    with Client(live, timeout=60) as client:
        client.put("saved", "older")
        then = client.put("saved", "then")
        saving = raftctl(live, "snapshot save -")
        assert (saving.status, saving.stderr.splitlines()[0]) == (0, "Snapshot written to standard output")
        file.write_bytes(saving.stdout)
        client.put("saved", "now")
        assert f"as at revision {then}\n" in raftctl(live, f"revert saved --from {file} --yes").stdout.decode()
        assert client.get("saved").value == b"then"
    assert on_terminal(live, "snapshot save -").startswith(b"Error: standard output is a terminal")


def test_a_broken_snapshot_on_standard_output_is_not_started_again() -> None:
    def fault(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
        message = SnapshotResponse(blob=b"part", remaining_bytes=1).SerializeToString()
        connection.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        connection.send_data(stream, len(message).to_bytes(5) + message)
        status = "14" if len(server.requests) == 1 else "7"
        trailers = [("grpc-status", status), ("grpc-message", "etcdserver: no leader" if status == "14" else "again")]
        connection.send_headers(stream, trailers, end_stream=True)
        return True

    with faulty(fault) as server:
        result = in_process.raftctl("--endpoints", server.endpoint, "snapshot", "save", "-")
    assert result == (5, b"part", "Error: the output is not a complete snapshot: etcdserver: no leader\n")


@pytest.mark.parametrize(
    ("line", "same"),
    [
        ("--prefix=true get x/", "get x/ --prefix"),
        ("--prefix get x/", "get x/ --prefix"),
        ("--prefix x/ get", "get x/ --prefix"),
        ("--prefix --keys-only -w fields --limit 2 get x/", "get x/ --prefix --keys-only -w fields --limit 2"),
        ("--rev -1 --limit 5 get x/ --prefix --limit 1", "get x/ --prefix --limit 1"),
        ("--print-value-only get -- x/json", "get x/json --print-value-only"),
        ("--cluster endpoint hashkv", "endpoint hashkv --cluster"),
        ("endpoint --cluster --rev 2 hashkv", "endpoint hashkv --cluster --rev 2"),
        ("--ttl 5 lock name -- echo --ttl", "lock name --ttl 5 -- echo --ttl"),
    ],
)
def test_flags_may_precede_their_command(live: str, line: str, same: str) -> None:
    expected = raftctl(live, same)
    assert (expected.status, bool(expected.stdout)) == (0, True)
    assert raftctl(live, line) == expected


@pytest.mark.parametrize("line", ["--nosuch get k", "--nosuch=1 get k", "--nosuch", "snapshot --nosuch 1 status f"])
def test_an_unknown_flag_before_a_command_is_named(live: str, line: str) -> None:
    assert raftctl(live, line).stderr.startswith("Error: unknown flag --nosuch\n")


def test_the_restore_command_of_kubernetes_guide(live: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert raftctl(live, "snapshot save backup.db").status == 0
    # Both values are also names of commands.
    assert raftctl(live, "--data-dir backup snapshot --name status restore backup.db").status == 0
    assert (tmp_path / "backup" / "member").is_dir()
    assert raftctl(live, "--print-value-only --from backup.db get x/json").stdout.startswith(b'{"b"')


def test_an_ipv4_address_may_have_brackets(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    certificate, key = authority.issue("client")
    with serve_tls(tmp_path, authority) as endpoint:
        bracketed = f"https://[127.0.0.1]:{endpoint.rpartition(':')[2]}"
        for command in (f"snapshot save {tmp_path}/backup.db", "endpoint health"):
            done = raftctl(bracketed, f"--cacert={authority.file} --cert={certificate} --key={key} {command}")
            assert done.status == 0, done.stderr
