"""Fuzz targets for files on disk: the log, and snapshots."""

import contextlib
import io
import struct
import tempfile
from collections.abc import Iterator
from pathlib import Path

from raftkv.backup.snapshot.bbolt.pages import META, META_BYTES, fnv1a
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.pb import rpc_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.wal import LoggedEntry, RefusedLog, Wal, votes
from raftkv.store.wal import format as fmt
from raftkv.store.wal.dump import dump
from tests.support.builders.etcd_files import database, range_of_file
from tests.unit.fuzz.bytestream import Choices
from tests.unit.fuzz.target import Target

SEGMENT_BYTES = 2048
NAME = "0000000000000000.wal"
VOTE = votes.encode(votes.Vote(4, 1 << 62, 7, b"identity"))
"""A copy of the vote that few damaged logs are ahead of."""
MEMORY = Path("/dev/shm")


@contextlib.contextmanager
def file_of(data: bytes) -> Iterator[str]:
    """Yield the path of a file with this content, in memory if the system supports it."""
    with tempfile.NamedTemporaryFile(dir=MEMORY if MEMORY.is_dir() else None) as file:
        file.write(data)
        file.flush()
        yield file.name


# The log


def disk_of(files: dict[str, bytes]) -> FaultyDisk:
    disk = FaultyDisk()
    for path, data in files.items():
        disk.create(path, 0).write(0, data)
    return disk


def sealed(data: bytes) -> bytes:
    """Return the segment with valid checksums, because a wrong checksum would hide all other damage."""
    found, offset, chain = bytearray(data), 0, 0
    while offset + fmt.HEADER_BYTES <= len(found):
        length, kind = struct.unpack_from("<IB", found, offset)
        start = offset + fmt.HEADER_BYTES
        if kind not in list(fmt.RecordType) or start + length > len(found):
            break
        crc = fmt.checksum(
            0 if not offset else chain, bytes(found[offset : offset + 5] + found[start : start + length])
        )
        struct.pack_into("<I", found, offset + 8, crc)
        if kind == fmt.RecordType.SEGMENT and length >= 16:
            chain = struct.unpack_from("<Q", found, start + 12)[0] & 0xFFFFFFFF
        elif kind != fmt.RecordType.MARKER:
            chain = crc
        offset = start + length + -(fmt.HEADER_BYTES + length) % 8
    return bytes(found)


def wal(data: bytes) -> None:
    """A log is read or rejected. If it is read, it accepts new entries and can be read again with them."""
    choices = Choices(data)
    corrected = choices.byte() & 1
    segment = sealed(choices.rest()) if corrected else choices.rest()
    disk = disk_of({f"wal/{NAME}": segment, "wal/vote.0": VOTE, "wal/vote.1": VOTE})
    try:
        log, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
    except RefusedLog:
        return
    log.repair()
    last = contents.entries[-1] if contents.entries else LoggedEntry(1, contents.snapshot.index, EntryKind.NORMAL, b"")
    if last.index + 1 < 1 << 63:
        log.write([log.encode(contents.hard_state, [Entry(last.term, last.index + 1, EntryKind.NORMAL, b"added")])])
        log.close()
        _, again = Wal.open(disk, "wal", SEGMENT_BYTES)
        assert again.repaired is None
        assert again.entries[-1].data == b"added"
        assert again.entries[:-1] == contents.entries


def wal_vote(data: bytes) -> None:
    """Any contents of one copy of the vote are rejected or repaired, and never lower the term of the other copy."""
    choices = Choices(data)
    corrected = choices.byte() & 1
    copy = choices.rest()
    if corrected and len(copy) >= 12:
        copy = copy[:8] + struct.pack("<I", fmt.checksum(0, copy[12:])) + copy[12:]
    other = votes.encode(votes.Vote(sequence=4, term=4, voted_for=7, identity=b"identity"))
    disk = disk_of({f"wal/{NAME}": SEGMENT, "wal/vote.0": copy, "wal/vote.1": other})
    try:
        log, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
    except RefusedLog:
        assert copy[8:12] == struct.pack("<I", fmt.checksum(0, copy[12:])), "damage to one copy must be survived"
        return
    log.repair()
    assert contents.hard_state.term > 4 or contents.hard_state == (4, 7, 4)
    assert disk.read("wal/vote.0") == disk.read("wal/vote.1")


def wal_dump(data: bytes) -> None:
    """`raftkv wal dump` prints what it can read, however damaged the log is."""
    with tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        Path(directory, NAME).write_bytes(sealed(data))
        Path(directory, "vote.0").write_bytes(VOTE)
        dump(directory, io.StringIO())


def segment() -> bytes:
    disk = FaultyDisk()
    log = Wal.create(disk, "wal", b"identity", SEGMENT_BYTES)
    for number in range(1, 5):
        entries = [Entry(number, number * 2 + one, EntryKind.NORMAL, b"data" * number) for one in (0, 1)]
        log.write([log.encode((number, 7, number), entries)])
    log.close()
    return disk.read(f"wal/{NAME}").rstrip(b"\0") + bytes(64)


SEGMENT = segment()


# Snapshots


def bbolt(data: bytes) -> None:
    """A database file of etcd is read, or rejected with a clear error."""
    choices = Choices(data)
    corrected = choices.byte() & 1
    content = bytearray(choices.rest())
    if corrected:
        for at in (0, 4096):
            _seal_meta(content, at)
    with file_of(bytes(content)) as path:
        try:
            with EtcdFile(path, skip_hash_check=True) as file:
                places = [(main, sub) for main, sub, _, _ in file.records()]
                assert places == sorted(set(places))
                file.summary()
                range_of_file(file, rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
        except OfflineError:
            pass


def _seal_meta(content: bytearray, at: int) -> None:
    if len(content) >= at + 16 + META_BYTES and content[at + 8] & META:
        checksum = fnv1a(bytes(content[at + 16 : at + 16 + META_BYTES - 8]))
        struct.pack_into("<Q", content, at + 16 + META_BYTES - 8, checksum)


TARGETS = (
    Target("wal", wal, (b"\0" + SEGMENT, b"\1" + SEGMENT), 4096),
    Target("wal_vote", wal_vote, (b"\0" + VOTE, b"\1" + VOTE), 256),
    Target("wal_dump", wal_dump, (SEGMENT,), 4096),
    Target("bbolt", bbolt, (b"\0" + database(), b"\1" + database()), 1 << 16),
)
