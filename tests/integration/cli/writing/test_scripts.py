"""Scripts, exports, passwords and packed files as other people bring them, and inputs without an end."""

import codecs
import gzip
import os
import pty
import shlex
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftctl.session import INPUT_BYTES
from raftkv.backup.snapshot.snapshot_file import unpacked
from raftkv.client import Client
from tests.integration.cli.keys import Keys
from tests.support.load.command_cost import measure
from tests.support.programs import in_process, stand_in
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, environment
from tests.support.programs.servers import serve
from tests.support.users import CHEAP


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("server"), flags=["--max-request-bytes=20000000"]) as endpoint:
        yield endpoint


def command(keys: Keys, *words: str) -> list[str]:
    return [stand_in.raftctl(), "--endpoints", keys.endpoint, *LONG_TIMEOUTS, *words]


def in_shell(keys: Keys, line: str, directory: Path) -> tuple[str, float]:
    """Run a line in which `{}` is raftctl. Return its output, its errors and its status, and its peak memory in MiB."""
    raftctl = shlex.join([sys.executable, "-m", "raftctl", "--endpoints", keys.endpoint, *LONG_TIMEOUTS])
    script = f"{line.format(raftctl)} 2>&1; echo $?"
    cost = measure(["sh", "-c", script], directory / "output", environment())
    return (directory / "output").read_text(), cost.peak_mib


def test_a_wide_space_deletes_one_key(keys: Keys) -> None:
    keys.put(**{"山田\u3000太郎": "1", "山田z": "2", "鈴木": "3"})
    assert keys.run("txn", stdin=f"\ndel {keys.prefix}山田\u3000太郎\n\n\n".encode()).stdout == b"SUCCESS\n\n1\n"
    assert keys.values() == {"山田z": b"2", "鈴木": b"3"}


def test_nothing_is_sent_if_something_is_left_over(keys: Keys) -> None:
    key, before = f"{keys.prefix}k", keys.revision()
    for words, stdin, error in [
        (["txn"], f"\nput {key} v\n\n\nget k\n", "line 5: text follows the third part"),
        (["txn", "-i"], f"\nput {key} v\n\n\nget k\n", "line 5: text follows the third part"),
        (["put", key, "two", "words"], "", "unexpected argument words: put quotes"),
        (["get", "a", "b", "c"], "", "unexpected argument c: put quotes"),
        (["del", "a", "b", "c"], "", "unexpected argument c: put quotes"),
        (["watch", "a", "b", "c"], "", "unexpected argument c: put quotes"),
        (["role", "grant-permission", "r", "read", "a", "b", "c"], "", "unexpected argument c"),
        (["role", "revoke-permission", "r", "a", "b", "c"], "", "unexpected argument c"),
        (["watch", "-i", "a"], "", "--interactive takes no KEY"),
        (["watch", "-i", "--prefix"], "", "--interactive takes no KEY"),
        (["watch", "-i"], "\ufeff\r\n\r\nwatch a b c\r\n", "line 3: unexpected argument c: put quotes"),
        (["watch", "-i"], 'watch "a"b\n', "line 1: text adjoins"),
        (["watch", "-i"], "progress now\n", "line 1: unexpected argument now"),
    ]:
        result = keys.run(*words, stdin=stdin.encode())
        assert (result.status != 0, result.stderr.startswith(f"Error: {error}")) == (True, True), result
    assert keys.revision() == before
    keys.lines(keys.run("txn", stdin=f"""\nput {key} '{{"a": 1}}'\n\n\n""".encode()))
    assert keys.values() == {"k": b'{"a": 1}'}


@pytest.mark.parametrize(("kind", "flags"), [("terminal", ["-i"]), ("pipe", [])])
def test_txn_does_not_wait_for_the_end_of_an_open_input(keys: Keys, kind: str, flags: list[str]) -> None:
    ours, theirs = pty.openpty() if kind == "terminal" else reversed(os.pipe())
    with open(ours, "wb", buffering=0) as typing, open(theirs, "rb") as stdin:
        for rest, status in (("", 0), ("get k\n", 3)):
            typing.write(f"\nput {keys.prefix}k {status}\n\n\n{rest}".encode())
            line = command(keys, "txn", *flags)
            done = subprocess.run(line, stdin=stdin, capture_output=True, env=environment(), timeout=BOUND_SECONDS)
            assert (done.returncode, keys.values()) == (status, {"k": b"0"})
            assert (b"still open" in done.stderr) == (kind == "pipe" and not rest)


def test_an_error_ends_an_interactive_watch_whose_input_is_open(keys: Keys) -> None:
    with subprocess.Popen(command(keys, "watch", "-i"), stdin=subprocess.PIPE, bufsize=0, env=environment()) as process:
        process.stdin.write(b"watch a b c\n")
        assert process.wait(BOUND_SECONDS) == 128


def test_put_changes_nothing(keys: Keys) -> None:
    for value in (codecs.BOM_UTF8 + b"a\r\n\r\n", "a\n".encode("utf-16"), gzip.compress(b"a")):
        keys.lines(keys.run("put", f"{keys.prefix}k", stdin=value))
        assert keys.values() == {"k": value}


def test_an_export_is_read_as_people_save_it(keys: Keys, tmp_path: Path) -> None:
    values = {"a": "\ufeffé\r\n".encode(), "b": b"\xff\0"}
    keys.put(**values)
    exported, file = keys.run("export", keys.prefix).stdout, tmp_path / "export"
    windows = codecs.BOM_UTF8 + b"\r\n" + exported.replace(b"\n", b"\r\n\r\n")
    for data in (windows, gzip.compress(windows), gzip.compress(exported[:9]) + gzip.compress(exported[9:])):
        file.write_bytes(data)
        for words, stdin in (([str(file)], b""), ([], data)):
            keys.delete()
            keys.lines(keys.run("import", *words, stdin=stdin))
            assert keys.values() == values
    keys.delete()
    for data, error in [
        (exported.decode().encode("utf-16"), "is not in the encoding UTF-8"),
        (exported.decode().encode("utf-16-le"), "is not in the encoding UTF-8"),
        (exported.replace(b"\\u00e9", b"\xe9"), "line 1, is not in the encoding UTF-8"),
        (gzip.compress(exported)[:-4], "cannot unpack standard input"),
        (gzip.compress(exported) + b"more", "cannot unpack standard input"),
    ]:
        result = keys.run("import", stdin=data)
        assert (result.status, error in result.stderr, result.stderr.count("\n"), keys.values()) == (1, True, 1, {})


def test_a_password_is_read_as_people_save_it(tmp_path: Path) -> None:
    password = " s3cret-é\t"
    saved = f"\ufeff\r\n{password}\r\n\r\n".encode()
    with serve("raftkv", tmp_path, flags=CHEAP) as endpoint:
        flags = ("--endpoints", endpoint, *LONG_TIMEOUTS)
        refused = in_process.raftctl(
            *flags, "user", "add", "root", "--interactive=false", stdin=password.encode("utf-16")
        )
        assert "is not in the encoding UTF-8" in refused.stderr
        assert in_process.raftctl(*flags, "user", "add", "root", "--interactive=false", stdin=saved).status == 0
        assert in_process.raftctl(*flags, "user", "add", "ann:s3cret-a\n").status == 0
        assert in_process.raftctl(*flags, "user", "add", "bob:\ufeffs3cret-b\r").status == 0
        assert in_process.raftctl(*flags, "auth", "enable").status == 0
        with Client(endpoint, user="root", password=password, timeout=60) as client:
            client.put("k", "v")
        for user, variables in [
            ("bob", {"RAFTCTL_USER": "bob", "RAFTCTL_PASSWORD": "\ufeffs3cret-b\r"}),
            ("bob", {"ETCDCTL_USER": "bob:\ufeffs3cret-b\r"}),
            ("ann", {"RAFTCTL_USER": "ann", "RAFTCTL_PASSWORD": "s3cret-a\n"}),
        ]:
            assert in_process.raftctl(*flags, "user", "get", user, **variables).status == 0, variables
        for wrong, is_marked in [(f"{password}\r", True), (f"\ufeff{password}", True), ("other", False)]:
            refused = in_process.raftctl(*flags, "get", "k", ETCDCTL_USER=f"root:{wrong}")
            assert (refused.status, "has a BOM or a final CR" in refused.stderr) == (2, is_marked)
        # Without a terminal, the prompt takes one line of standard input, and leaves the others to the command.
        done = subprocess.run(
            [sys.executable, "-m", "raftctl", *flags, "--user", "root", "txn"],
            input=f"\ufeff{password}\r\n\r\nget k\r\n\r\n\r\n".encode(),
            capture_output=True,
            start_new_session=True,
            env=environment(),
            timeout=BOUND_SECONDS,
        )
        assert done.stdout == b"SUCCESS\n\nk\nv\n"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("yes | {} put k", f"the value on standard input is longer than the limit of {INPUT_BYTES:,} bytes"),
        (
            "(head -c 130000000 /dev/zero | tr '\\0' v; yes $(printf %0999d 0)) | {} txn",
            "the transaction is longer than the limit",
        ),
        ("(echo; yes put k v) | {} txn", "the transaction has more than 262,144 lines"),
        ("{} watch -i </dev/zero", "a line of standard input is longer than the limit"),
        ("{} import </dev/zero", "a line of standard input is longer than the limit"),
        ("yes | {} import", "standard input is not an export"),
        ("{} user add a --interactive=false </dev/zero", "the password on standard input is longer than the limit"),
        ("yes '' | {} user add a --interactive=false", "the password on standard input is longer than the limit"),
    ],
)
def test_an_endless_input_is_refused(keys: Keys, tmp_path: Path, line: str, error: str) -> None:
    output, peak_mib = in_shell(keys, line, tmp_path)
    message, status = output.splitlines()
    assert (message.startswith(f"Error: {error}"), status != "0", peak_mib < 200) == (True, True, True), output


def test_large_values_need_little_memory(keys: Keys, tmp_path: Path) -> None:
    peaks = []
    for size in (1, 1_400_000, 11_000_000):
        (tmp_path / "script").write_text(f'\nput {keys.prefix}k "{"v" * size}"\n\n\n')
        output, peak_mib = in_shell(keys, f"{{}} txn < {tmp_path}/script", tmp_path)
        assert (output, keys.values()) == ("SUCCESS\n\nOK\n0\n", {"k": b"v" * size})
        peaks.append(peak_mib)
    assert (peaks[1] - peaks[0] < 20, peaks[2] - peaks[0] < 200) == (True, True), peaks
    exported = keys.run("export", keys.prefix).stdout
    keys.delete()
    keys.lines(keys.run("import", stdin=exported))
    keys.lines(keys.run("put", f"{keys.prefix}j", stdin=keys.values()["k"]))
    assert list(map(len, keys.values().values())) == [11_000_000] * 2


def test_a_snapshot_in_a_pipe_is_refused_with_the_cause(keys: Keys, tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with open(pipe, "r+b", buffering=0):
        result = keys.run("ls", "--from", str(pipe))
    assert (result.status, "is a pipe" in result.stderr) == (1, True)


def test_packed_zeros_are_refused_before_they_are_unpacked(keys: Keys, tmp_path: Path) -> None:
    """Each file lacks its end, which would be the error if it were reached."""
    zeros, file = gzip.compress(bytes(1_000_000)) * 400, tmp_path / "zeros.gz"
    file.write_bytes(zeros[:-9])
    for words in (["ls", "--from"], ["snapshot", "restore", "--data-dir", str(tmp_path / "data")]):
        result = keys.run(*words, str(file))
        assert (result.status, result.stderr.count("\n"), "does not hold a snapshot" in result.stderr) == (1, 1, True)
    assert "is longer than the limit" in keys.run("import", str(file)).stderr
    entry = tarfile.TarInfo("db")
    file.write_bytes(gzip.compress(entry.tobuf()) + zeros[:-9])
    assert "is a tar archive" in keys.run("ls", "--from", str(file)).stderr
    for method, error in ((zipfile.ZIP_DEFLATED, "holds 0 snapshots"), (zipfile.ZIP_BZIP2, "is not deflate")):
        with zipfile.ZipFile(tmp_path / "zeros.zip", "w", method) as packed:
            packed.writestr("db", bytes(1_000_000))
        assert error in keys.run("ls", "--from", str(tmp_path / "zeros.zip")).stderr


def test_a_large_packed_database_needs_only_one_of_its_meta_pages(keys: Keys, tmp_path: Path) -> None:
    keys.client.admin.save_snapshot(tmp_path / "db")
    start, file = (tmp_path / "db").read_bytes()[: 1 << 17], tmp_path / "db.gz"
    for data in (start + bytes(20_000_000), bytes(512) + start[512:] + bytes(20_000_000)):
        file.write_bytes(gzip.compress(data, 1))
        with unpacked(str(file)) as copy:
            copy.seek(0)
            assert copy.read() == data
