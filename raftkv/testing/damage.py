"""Damages the files of a member as a failing disk or file system would, whether it is running or not."""

import contextlib
import random
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from raftkv.store.engine import MANIFEST, StoreDamaged
from raftkv.store.engine.deltas import read_manifest
from raftkv.store.engine.files import Files
from raftkv.store.engine.manifest import segments_of
from raftkv.system.disk import OsDisk
from raftkv.testing.waiting import until

FILES = {
    "log": "wal/*.wal",
    "vote": "wal/vote.?",
    "extent": "wal/extent",
    "known-peers": "known-peers",
    "manifest": f"store/{MANIFEST}",
    "segment": "store/*.seg",
}
"""Every kind of file in `member/` (docs/formats.md), and the pattern of its paths. The manifest
includes the delta files that it names."""
FAULTS = ("flip", "zero", "stale", "truncate", "delete")
BLOCK_BYTES = 4096
_END_PROBABILITY = 0.3
"""Share of faults that are aimed at the end of the newest file. In the log, damage there resembles a torn write."""
_END_BYTES = 256
_FILE_SECONDS = 30.0
"""Time to wait for a file to damage. A new member has no segment before its first flush."""

type Copy = Mapping[Path, bytes]
"""The contents of a member's files at one time, without the zeros at their ends."""


class Damage(NamedTuple):
    """What was done to a file. `offset` is the byte that was aimed at."""

    fault: str
    path: Path
    offset: int

    def __str__(self) -> str:
        return f"{self.fault} {self.path.name}" + ("" if self.fault == "delete" else f" at byte {self.offset}")


def copy_files(data: Path) -> Copy:
    """Return the contents of the files in a data directory, as a source of stale blocks."""
    return {path: used for file in FILES for path, used in _read(data, file).items()}


def damage_file(data: Path, file: str, fault: str, rng: random.Random, earlier: Copy | None = None) -> Damage:
    """Damage one file of a kind in a data directory, at a random byte that is in use. The file always changes.

    `flip` inverts one bit. `zero` and `stale` overwrite a block. A stale block comes from the `earlier` version of the
    file. If that is the same or missing, it comes from another file, like a block that the file system has reused.

    Args:
        data: the member's data directory.
        file: the kind of file, a key of `FILES`.
        fault: one of `FAULTS`.
        rng: chooses the file and the position.
        earlier: an earlier result of `copy_files`, for `stale`.

    Raises:
        ValueError: `file` is not in `FILES`, or `fault` not in `FAULTS`.
        TimeoutError: there is no such file.
    """
    if file not in FILES or fault not in FAULTS:
        raise ValueError(f"cannot {fault!r} a {file!r}: choose one of {', '.join(FAULTS)}, and of {', '.join(FILES)}")

    def attempt() -> Damage | None:
        # A running member may remove the file at any time.
        with contextlib.suppress(FileNotFoundError):
            if found := _read(data, file):
                at_end = rng.random() < _END_PROBABILITY
                path = max(found) if at_end else rng.choice(sorted(found))
                if fault == "stale":
                    return _make_stale(path, found[path], earlier or copy_files(data), rng)
                used = found[path]
                offset = rng.randrange(max(0, len(used) - _END_BYTES) if at_end else 0, len(used))
                return _damage(path, used, offset, fault, rng)
        return None

    return until(attempt, f"{data} has a {file} to damage", _FILE_SECONDS)


def _read(data: Path, file: str) -> dict[Path, bytes]:
    """Return the bytes in use of each file of a kind that has any."""
    paths = list((data / "member").glob(FILES[file]))
    if file in ("manifest", "segment"):
        # Skip files that the manifest does not name: the member deletes them at its next start.
        with contextlib.suppress(FileNotFoundError, StoreDamaged):
            root = data / "member" / FILES["manifest"]
            manifest = read_manifest(OsDisk(), str(root))
            files = Files(OsDisk(), str(root.parent), manifest.generation)
            if file == "segment":
                paths = [Path(files.segment_path(entry.serial)) for entry in segments_of(manifest)]
            else:
                paths += [Path(files.delta_path(entry.serial)) for entry in manifest.deltas]
    found = {}
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            if used := path.read_bytes().rstrip(b"\0"):
                found[path] = used
    return found


def _damage(path: Path, used: bytes, offset: int, fault: str, rng: random.Random) -> Damage | None:
    if fault == "delete":
        path.unlink()
    elif fault == "truncate":
        with path.open("r+b") as file:
            file.truncate(offset)
    elif fault == "flip":
        _overwrite(path, offset, bytes([used[offset] ^ 1 << rng.randrange(8)]))
    else:
        offset -= offset % BLOCK_BYTES
        if not any(_block(used, offset)):
            return None
        _overwrite(path, offset, _block(b"", 0))
    return Damage(fault, path, offset)


def _make_stale(path: Path, used: bytes, earlier: Copy, rng: random.Random) -> Damage | None:
    others = [earlier[other] for other in sorted(earlier)]
    rng.shuffle(others)
    for old in filter(None, (earlier.get(path), *others)):
        if offsets := [at for at in range(0, len(used), BLOCK_BYTES) if _block(old, at) != _block(used, at)]:
            offset = rng.choice(offsets)
            _overwrite(path, offset, _block(old, offset))
            return Damage("stale", path, offset)
    return None


def _block(contents: bytes, offset: int) -> bytes:
    return contents[offset : offset + BLOCK_BYTES].ljust(BLOCK_BYTES, b"\0")


def _overwrite(path: Path, offset: int, new: bytes) -> None:
    """Change a file in place, so that a member which has it open reads the damage. Its size stays the same."""
    with path.open("r+b") as file:
        room = max(0, file.seek(0, 2) - offset)
        file.seek(offset)
        file.write(new[:room])
