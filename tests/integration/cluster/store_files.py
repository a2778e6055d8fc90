"""Inspects and damages the files of a member's store, and arms failpoints of a running member."""

import contextlib
import os
import shutil
from pathlib import Path

from raftkv.raft import Entry, EntryKind
from raftkv.store.engine import AUTH, LEASES, MANIFEST, META, Backend, StoreDamaged
from raftkv.store.engine.deltas import read_manifest
from raftkv.store.engine.files import Files
from raftkv.store.engine.manifest import decode_manifest, segments_of
from raftkv.store.mvcc.encoding import decode_kv
from raftkv.store.mvcc.importer import Importer
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from raftkv.testing import MemberProcess, until

VALUE = b"the s3cret value that is damaged on disk"
"""The value that `damage_value` looks for. It is marked as a secret, so no log may show it."""


def store_of(member: MemberProcess) -> Path:
    return member.data / "member/store"


def segments(member: MemberProcess) -> list[Path]:
    """Return the segments that the manifest names."""
    path = store_of(member) / MANIFEST
    before = path.read_bytes()
    try:
        manifest = read_manifest(OsDisk(), str(path))
    except StoreDamaged:
        if path.read_bytes() == before:
            raise
        # A flush has removed a delta file while it was read.
        return segments(member)
    files = Files(OsDisk(), str(path.parent), manifest.generation)
    return [Path(files.segment_path(entry.serial)) for entry in segments_of(manifest)]


def deltas(member: MemberProcess) -> list[Path]:
    """Return the delta files that the manifest names."""
    path = store_of(member) / MANIFEST
    manifest = decode_manifest(str(path), path.read_bytes())
    files = Files(OsDisk(), str(path.parent), manifest.generation)
    return [Path(files.delta_path(entry.serial)) for entry in manifest.deltas]


def leftovers(member: MemberProcess) -> set[Path]:
    """Return the files that belong neither to the store nor to the log. A flush in progress has some."""
    others = {
        path for path in (member.data / "member").iterdir() if path.name not in ("known-peers", "lock", "store", "wal")
    }
    return others | set(store_of(member).iterdir()) - {store_of(member) / MANIFEST, *segments(member), *deltas(member)}


def wait_tidy(member: MemberProcess) -> None:
    until(lambda: not leftovers(member), f"{member} has no files besides its store and its log", 30.0)


def size_of(path: Path) -> int:
    """Return the bytes of a file; 0 if the member has just removed it."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def size_of_files(member: MemberProcess) -> int:
    """Return the bytes of the store's files, including removed ones that the member still has open."""
    sizes = {}
    for path in (*store_of(member).iterdir(), *Path(f"/proc/{member.pid}/fd").glob("*")):
        with contextlib.suppress(FileNotFoundError):
            if os.path.realpath(path).startswith(str(store_of(member).resolve())):
                found = path.stat()
                sizes[found.st_ino] = found.st_size
    return sum(sizes.values())


def flush(member: MemberProcess) -> None:
    """Make a member write everything that is committed to the files of its store."""
    with member.client() as client:
        client.get("any")
        client.admin.defragment()


def flip_bit(path: Path, offset: int) -> None:
    """Change a file in place, so that a member which has it open reads the damage."""
    with path.open("r+b") as file:
        file.seek(offset, os.SEEK_SET if offset >= 0 else os.SEEK_END)
        byte = file.read(1)[0]
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte ^ 1]))


def file_with_value(member: MemberProcess) -> Path | None:
    """Return the segment that holds `VALUE`; None before its flush, or if a rewrite has just removed a segment."""
    try:
        return next((path for path in segments(member) if VALUE in path.read_bytes()), None)
    except FileNotFoundError:
        return None


def damage_value(member: MemberProcess) -> Path:
    """Flip a bit of `VALUE` once it is flushed, and return its file."""
    path = until(lambda: file_with_value(member), "a flush")
    flip_bit(path, path.read_bytes().index(VALUE))
    return path


def change(member: MemberProcess, value: bytes = b"vaLue") -> None:
    """Change the value of `good` in the store of a stopped member, like a memory error before its checksum."""
    store, changed = store_of(member), member.directory / "changed"
    with contextlib.closing(Backend(str(store))) as old, contextlib.closing(Backend(str(changed))) as new:
        new.tidy()
        for table in (META, LEASES, AUTH):
            for key, item in old.scan(table):
                new.put(table, key, item)
        importer = Importer(new)
        for main, sub, key, record in old.view().records():
            importer.version(main, sub, decode_kv(record.replace(b"value", value) if key == b"good" else record))
        assert new.view().digest() != old.view().digest()
        new.flush()
    shutil.rmtree(store)
    changed.rename(store)


def contents(directory: Path) -> dict[Path, tuple[int, int, bytes]]:
    """Return the size, the time of the last change and the first MiB of every file."""

    def describe(path: Path) -> tuple[int, int, bytes]:
        with path.open("rb") as file:
            return path.stat().st_size, path.stat().st_mtime_ns, file.read(1 << 20)

    return {path: describe(path) if path.is_file() else (0, 0, b"") for path in directory.rglob("*")}


class Failpoints:
    """The failpoints of a member that has not started yet."""

    def __init__(self, member: MemberProcess) -> None:
        self._file = member.directory / f"{member.name}.failpoints"
        member.set_variable("RAFTKV_FAILPOINTS", f"@{self._file}")

    def set(self, items: str) -> None:
        """Replace all failpoints at once."""
        temporary = self._file.with_suffix(".new")
        temporary.write_text(items)
        temporary.replace(self._file)


def append_to_log(member: MemberProcess, kind: EntryKind, data: bytes) -> None:
    """Append an entry to the log of a stopped member."""
    wal, contents = Wal.open(OsDisk(), str(member.data / "member/wal"))
    wal.repair()
    term, index, _, _ = contents.entries[-1]
    wal.write([wal.encode(None, [Entry(term, index + 1, kind, data)])])
    wal.close()
