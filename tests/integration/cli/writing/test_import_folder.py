"""`raftctl import DIR` with real members of raftkv and etcd."""

import gzip
import os
import random
import sys
from pathlib import Path

import pytest

from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, run

SYNC = ("--delete-new", "--overwrite", "--yes")


def folder(path: Path, files: dict[str, bytes]) -> Path:
    for name, data in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(data)
    return path


def imported(keys: Keys, path: Path, *flags: str) -> Result:
    return keys.run("import", str(path), "--dest-prefix", keys.prefix, *flags)


def test_each_file_is_a_key_with_its_bytes(keys: Keys, tmp_path: Path) -> None:
    # The order of the keys differs from that of a walk.
    files = {
        "a/b/c": b"\xef\xbb\xbfx\r\n",
        "a.txt": b"",
        "a0": gzip.compress(b"z"),
        "\udcff\n\x1b[2J": b"\0",
        "é": b"1",
    }
    folder(tmp_path, files | {".git/config": b"", "a/.hidden": b""})
    shown = keys.lines(imported(keys, tmp_path, "--dry-run"))
    assert (shown[-5], shown[-1], keys.values()) == ("--- \\xff\\n\\x1b[2J\tmissing", "Dry run: 5 to create.", {})
    assert keys.lines(imported(keys, tmp_path)) == [f"Imported 5 keys at revision {keys.revision()}."]
    assert keys.values() == files
    compare = ("--delete-new", "--dry-run", "--exit-code")
    assert keys.lines(imported(keys, tmp_path, *compare)) == ["Dry run: 5 unchanged."]
    folder(tmp_path, {"é": b"1\n"})
    assert (imported(keys, tmp_path, *compare).status, imported(keys, tmp_path).status, keys.values()) == (1, 1, files)


def test_leased_keys_and_those_of_skipped_files_are_spared(keys: Keys, tmp_path: Path) -> None:
    outside = folder(tmp_path / "config-private", {"secret": b"secret"})
    path = folder(tmp_path / "config", {"dir/a": b"1", ".git/config": b"token", "..data/v": b"2", "taken": b"file"})
    followed = {"alias": "dir/a", "copy": path / "dir", "volume": "..data/v"}
    skipped = {
        "out": "../config-private/secret",
        "outdir": outside,
        "gone": "../missing",
        "dir/up": "..",
        "token": ".git",
    }
    for name, target in (followed | skipped).items():
        (path / name).symlink_to(target)
    os.mkfifo(path / "pipe")
    spared = dict.fromkeys([".git/x", "out", "outdir/x", "gone", "dir/up/x", "token/config", "pipe"], b"old")
    keys.put(**spared, **{"outer": "", ".gitx": "", "dir/b": ""})
    for name in ("lock", "taken"):
        keys.client.put(keys.prefix + name, "held", lease=keys.client.lease(600))
    (tmp_path / "link").symlink_to(path)
    result = imported(keys, tmp_path / "link", *SYNC)
    assert result.status == 0
    new = {"alias": b"1", "copy/a": b"1", "dir/a": b"1", "volume": b"2"}
    assert keys.values() == spared | new | {"lock": b"held", "taken": b"held"}
    for name in (*skipped, "pipe"):
        assert f"Warning: skipped {tmp_path}/link/{name}: " in result.stderr
    assert "taken differs from its file" in result.stderr
    assert imported(keys, path, *SYNC, "--dry-run", "--exit-code").status == 1
    (path / "taken").write_bytes(b"held")
    assert imported(keys, path, *SYNC, "--dry-run", "--exit-code").status == 0


def test_links_between_directories_end(keys: Keys, tmp_path: Path) -> None:
    folder(tmp_path, {"a/1": b"", "b/2": b""})
    (tmp_path / "a/b").symlink_to("../b")
    (tmp_path / "b/a").symlink_to("../a")
    assert (imported(keys, tmp_path).status, sorted(keys.values())) == (0, ["a/1", "a/b/2", "b/2", "b/a/1"])


@pytest.mark.parametrize("kind", ["dangling link", "loop", "file", "directory"])
def test_it_stops_at_what_it_cannot_read(keys: Keys, tmp_path: Path, kind: str) -> None:
    now, bad = keys.put(z="old", extra=""), folder(tmp_path, {"a": b""}) / "z"
    if kind in ("file", "directory"):
        (bad.touch if kind == "file" else bad.mkdir)(0)
    else:
        bad.symlink_to("z" if kind == "loop" else "missing")
    # Without its capabilities, root is subject to the permissions of its own files.
    unprivileged = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    words = ("--endpoints", keys.endpoint, *LONG_TIMEOUTS, "import", str(tmp_path), "--dest-prefix", keys.prefix)
    result = run([*unprivileged, sys.executable, "-m", "raftctl", *words, *SYNC])
    assert (result.status, result.stdout, keys.revision()) == (1, b"", now)
    assert result.stderr.startswith(f"Error: nothing was written, because {bad} cannot be read")


def test_files_of_any_size_keep_their_bytes(keys: Keys, tmp_path: Path) -> None:
    files = {str(size): random.Random(size).randbytes(size) for size in (0, 16_383, 16_384, 16_385, 16_386, 70_000)}
    keys.lines(imported(keys, folder(tmp_path, files)))
    assert keys.values() == files


@ALSO_ON_ETCD
def test_a_file_above_the_limit_of_the_members_stops_it_before_the_first_write(keys: Keys, tmp_path: Path) -> None:
    now = keys.put(extra="")
    for size in (1_600_000, 5_000_000):
        result = imported(keys, folder(tmp_path, {"a": b"", "large": bytes(size)}), *SYNC)
        assert (result.status, keys.revision()) == (1, now)
        assert result.stderr.endswith(f"--max-request-bytes of the members, which is too low for {keys.prefix}large\n")
    os.truncate(tmp_path / "large", (128 << 20) + 1)
    assert f"{tmp_path}/large is longer than the limit" in imported(keys, tmp_path, *SYNC).stderr
    keys.lines(imported(keys, folder(tmp_path, {"large": bytes(1_550_000)}), *SYNC))
    assert {item.key: item.version for item in keys.client.scan(prefix=keys.prefix)} == {
        keys.prefix + "a": 1,
        keys.prefix + "large": 1,
    }


def test_a_doubtful_prefix_or_an_empty_folder_is_refused(keys: Keys, tmp_path: Path) -> None:
    now = keys.put(a="")
    empty = imported(keys, folder(tmp_path, {".git/config": b""}), *SYNC)
    assert (empty.status, "the folder has no keys" in empty.stderr) == (1, True)
    folder(tmp_path, {"b": b""})
    for flags, error in [
        ((), "needs the prefix of its keys"),
        (("--dest-prefix=",), "give a --dest-prefix that is not empty"),
        (("--dest-prefix", keys.prefix[:-1]), f"use --dest-prefix {keys.prefix}\n"),
    ]:
        result = keys.run("import", str(tmp_path), *SYNC, *flags)
        assert (result.status, error in result.stderr, keys.revision()) == (128, True, now), result.stderr
