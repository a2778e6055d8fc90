"""--from FILE: a snapshot answers like the cluster from which it was saved."""

import contextlib
import gzip
import hashlib
import io
import json
import random
import sys
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.client import Client
from raftkv.pb.kv_pb2 import KeyValue
from tests.support.builders.etcd_files import revision, write_buckets
from tests.support.load.command_cost import measure
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment
from tests.support.programs.servers import KINDS, serve


class Saved(NamedTuple):
    flags: tuple[str, ...]
    """The flags that reach the cluster."""
    file: Path


@pytest.fixture(scope="module")
def saved(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Saved]:
    kind = getattr(request, "param", "raftkv")
    directory, rng = tmp_path_factory.mktemp("saved"), random.Random(1)
    with serve(kind, directory) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        for number in range(300):
            key = f"/{rng.choice('ab')}/{rng.choice(['', 'x/'])}{rng.randrange(4)}"
            if rng.random() > 0.8 and client.get(key):
                client.delete(key)
            else:
                # Some values are short, and the others differ only after a long start.
                client.put(key, number % 3 * number * 5 * "-" + f"{rng.randrange(10**9)}\n")
        client.admin.compact(200, physical=True)
        client.admin.save_snapshot(directory / "saved.db")
        yield Saved(("--endpoints", endpoint, *LONG_TIMEOUTS), directory / "saved.db")


@pytest.mark.parametrize("saved", KINDS, indirect=True)
@pytest.mark.parametrize(
    "command",
    [
        "get / --prefix",
        "get /a/ --prefix --rev 230 --limit 3",
        "get / --prefix --sort-by VALUE --order DESCEND --limit 5",
        "get / --prefix --sort-by VALUE --keys-only --min-mod-rev 280",
        "get /b/ --from-key --count-only",
        "ls",
        "ls /a --rev 210",
        "history /a/1",
        "history /b/x/2 --limit 2",
        "history /none",
        "history /a/ --prefix --summary",
        "export /b/ --rev 250",
    ],
)
def test_a_file_answers_like_its_cluster(saved: Saved, command: str) -> None:
    served = raftctl(*saved.flags, *command.split())
    assert (served.status, bool(served.stdout)) == (0, True)
    assert raftctl("--endpoints", "127.0.0.1:1", *command.split(), "--from", str(saved.file)) == served


def pack(data: bytes, path: Path) -> str:
    if path.suffix == ".zip":
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as packed:
            packed.writestr("etc/cluster.rkestate", "{}")
            packed.writestr("backup/snapshot", data)
    else:
        path.write_bytes(gzip.compress(data) if path.suffix == ".gz" else data)
    return str(path)


@pytest.mark.parametrize("name", ["db", "db.gz", "db.zip"])
def test_packed_files_and_copies_without_a_hash(saved: Saved, tmp_path: Path, name: str) -> None:
    expected, data = raftctl(*saved.flags, "get", "/", "--prefix"), saved.file.read_bytes()
    assert raftctl("get", "/", "--prefix", "--from", pack(data, tmp_path / name)) == expected
    file = pack(data[:-32], tmp_path / name)
    before = hashlib.sha256(Path(file).read_bytes()).digest(), Path(file).stat().st_mtime_ns
    for command in (("get", "/"), ("ls",), ("history", "/"), ("export", "/"), ("du",), ("revert", "/", "-y")):
        refused = raftctl(*saved.flags, *command, "--from", file)
        assert (refused.status, refused.stdout, "use --skip-hash-check" in refused.stderr) == (1, b"", True)
        assert raftctl(*saved.flags, *command, "--from", file, "--skip-hash-check").status == 0
    assert raftctl("get", "/", "--prefix", "--from", file, "--skip-hash-check") == expected
    assert (hashlib.sha256(Path(file).read_bytes()).digest(), Path(file).stat().st_mtime_ns) == before


def unpack(data: bytes, suffix: str) -> bytes | None:
    with contextlib.suppress(OSError, EOFError, zlib.error, zipfile.BadZipFile):
        if suffix == ".zip":
            return zipfile.ZipFile(io.BytesIO(data)).read("backup/snapshot")
        return gzip.decompress(data) if suffix == ".gz" else data
    return None


@pytest.mark.parametrize("name", ["db", "db.gz", "db.zip"])
def test_a_damaged_file_gets_one_line_that_names_it(saved: Saved, tmp_path: Path, name: str) -> None:
    file = Path(pack(saved.file.read_bytes(), tmp_path / name))
    data = file.read_bytes()
    middle = len(data) // 2
    flips = (data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(middle, len(data)))
    # In compressed data, a flip might just point a back-reference at identical bytes, which damages nothing.
    flipped = next(one for one in flips if unpack(one, file.suffix) != saved.file.read_bytes())
    for damaged in (data[:middle], flipped, data[:2], b""):
        file.write_bytes(damaged)
        done = raftctl("ls", "--from", str(file))
        assert (done.status, done.stdout, done.stderr.count("\n"), str(file) in done.stderr) == (1, b"", 1, True)


def test_an_export_of_a_file_has_the_leases(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        client.put("k", "v", lease=client.lease(600).id)
        client.admin.save_snapshot(tmp_path / "db")
    line, _ = raftctl("export", "", "--from", str(tmp_path / "db")).stdout.splitlines()
    assert 0 < json.loads(line)["ttl"] <= 600


def test_memory_does_not_grow_with_the_values(tmp_path: Path) -> None:
    """The file has 100 MB. A command needs 50 to 70 MiB with an empty one."""
    file, output = tmp_path / "db", tmp_path / "output"

    def versions() -> Iterator[tuple[bytes, bytes]]:
        for main in range(2, 202):
            kv = KeyValue(key=b"k/%d" % main, create_revision=main, mod_revision=main, version=1, value=bytes(500_000))
            yield revision(main, 0), kv.SerializeToString()

    write_buckets(file, {b"key": versions(), b"meta": []})
    with serve("raftkv", tmp_path / "server") as endpoint:
        for command in (
            "get k --prefix",
            "ls",
            "history k --prefix --summary",
            "export k",
            "revert k --prefix --dry-run",
        ):
            line = [sys.executable, "-m", "raftctl", "--endpoints", endpoint, *LONG_TIMEOUTS, *command.split()]
            cost = measure([*line, "--from", str(file), "--skip-hash-check"], output, environment())
            assert cost.peak_mib < 120, command
    file.unlink()
