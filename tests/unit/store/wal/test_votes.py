"""The two copies of term, vote and identity: what survives crashes and damage, and what is refused.

Guarantees: crash-safety.
"""

import contextlib
import errno
import struct
from collections.abc import Callable

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.store.wal import LostVote, RefusedLog, UnsupportedLog, Wal, WalError, votes
from raftkv.store.wal import format as fmt

IDENTITY = b"identity"
COPIES = ("wal/vote.0", "wal/vote.1")
SEGMENT = "wal/0000000000000000.wal"
SEGMENT_BYTES = 4096
type Damage = Callable[[FaultyDisk, str], object]
DAMAGES: dict[str, Damage] = {
    "missing": lambda disk, path: disk.remove(path),
    "empty": lambda disk, path: disk.restore(path, b""),
    "zeroed": lambda disk, path: disk.restore(path, bytes(len(disk.read(path)))),
    "longer": lambda disk, path: disk.restore(path, disk.read(path) + b"more"),
    "stale": lambda disk, path: disk.restore(
        path, votes.encode(votes.Vote(sequence=1, term=2, voted_for=0, identity=IDENTITY))
    ),
}


class GarblingDisk(FaultyDisk):
    """A disk without atomic sectors: a power failure destroys each copy that is being written."""

    def crash(self) -> None:
        for path in COPIES:
            if path in self._cached and self._cached[path].dirty:
                self.restore(path, b"garbled")
        super().crash()


def voted(seed: int = 0, segment_bytes: int = SEGMENT_BYTES) -> tuple[FaultyDisk, Wal]:
    """Return a log that entered term 2, and then voted for member 7."""
    disk = (GarblingDisk if seed % 3 else FaultyDisk)(seed)
    wal = Wal.create(disk, "wal", IDENTITY, segment_bytes)
    wal.write([wal.encode((2, 0, 0), [Entry(1, 1, EntryKind.NORMAL, b"data")])])
    wal.write([wal.encode((2, 7, 1), ())])
    return disk, wal


def files(disk: FaultyDisk) -> dict[str, bytes]:
    return {name: disk.read(f"wal/{name}") for name in disk.list("wal")}


def restart(disk: FaultyDisk) -> tuple[tuple[int, int], str | None]:
    wal, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
    wal.repair()
    return contents.hard_state[:2], contents.repaired


def refusal(disk: FaultyDisk, kind: type[RefusedLog]) -> str:
    before = files(disk)
    with pytest.raises(kind) as refused:
        Wal.open(disk, "wal", SEGMENT_BYTES)
    assert files(disk) == before
    return str(refused.value)


@pytest.mark.parametrize("path", COPIES)
@pytest.mark.parametrize("damage", DAMAGES)
def test_one_lost_copy_is_reported_and_rewritten(path: str, damage: str) -> None:
    disk, _ = voted()
    intact = files(disk)
    DAMAGES[damage](disk, path)
    damaged = files(disk)
    wal, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
    assert contents.hard_state == (2, 7, 1)
    assert path in str(contents.repaired)
    assert files(disk) == damaged
    wal.repair()
    disk.crash()
    assert files(disk) == intact


def test_every_flipped_bit_is_noticed() -> None:
    data = votes.encode(votes.Vote(sequence=1, term=2, voted_for=7, identity=b"identity"))
    for bit in range(len(data) * 8):
        assert votes.decode("path", (int.from_bytes(data) ^ 1 << bit).to_bytes(len(data))) is None


def test_an_unreadable_copy_counts_as_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, _ = voted()
    read = disk.read

    def read_badly(path: str) -> bytes:
        if path == "wal/vote.0":
            disk.fail("read", errno.EIO)
        return read(path)

    monkeypatch.setattr(disk, "read", read_badly)
    assert restart(disk) == ((2, 7), "wal/vote.0 is unreadable: rewriting it from the other copy")


def test_a_start_outlasts_a_brief_outage_of_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, _ = voted()
    read, pauses = disk.read, list[float]()

    def read_after_a_second(path: str) -> bytes:
        if path in COPIES and sum(pauses) < 1.0:
            disk.fail("read", errno.EIO)
        return read(path)

    monkeypatch.setattr(disk, "read", read_after_a_second)
    monkeypatch.setattr(disk, "pause", pauses.append)
    assert restart(disk) == ((2, 7), None)


def test_a_vote_outlives_the_end_of_the_log() -> None:
    disk, wal = voted()
    before = disk.read(SEGMENT)
    wal.write([wal.encode((3, 9, 1), ())])
    disk.restore(SEGMENT, before)
    vote, repaired = restart(disk)
    assert vote == (3, 9)
    assert "lost the synced records" in str(repaired)


def test_two_lost_copies_are_refused() -> None:
    disk, _ = voted()
    disk.remove(COPIES[0])
    disk.flip(COPIES[1], 20, 0)
    message = refusal(disk, LostVote)
    assert "wal/vote.0 is missing and wal/vote.1 is damaged" in message
    assert "`raftctl member remove`" in message


@pytest.mark.parametrize("path", COPIES)
def test_a_copy_of_another_member_is_refused(path: str) -> None:
    disk, _ = voted()
    disk.restore(path, votes.encode(votes.Vote(sequence=2, term=2, voted_for=7, identity=b"another")))
    assert f"{path} belongs to another member" in refusal(disk, LostVote)


def test_copies_that_contradict_each_other_are_refused() -> None:
    disk, _ = voted()
    disk.restore(COPIES[0], votes.encode(votes.Vote(sequence=2, term=3, voted_for=8, identity=IDENTITY)))
    assert "contradict each other" in refusal(disk, LostVote)


def test_a_log_with_a_later_vote_than_both_copies_is_refused() -> None:
    disk, _ = voted()
    for path in COPIES:
        DAMAGES["stale"](disk, path)
    assert "the log has term 2 and vote 7" in refusal(disk, LostVote)


@pytest.mark.parametrize("record", ["entry", "snapshot"])
def test_a_log_with_a_later_term_than_both_copies_is_refused(record: str) -> None:
    disk, wal = voted()
    entries = [Entry(3, 2, EntryKind.NORMAL, b"")] if record == "entry" else []
    wal.write([wal.encode(None, entries, snapshot=None if entries else (2, 3, b""))])
    assert "the log has term 3" in refusal(disk, LostVote)


def test_a_vote_without_a_log_is_not_overwritten() -> None:
    disk, _ = voted()
    disk.remove(SEGMENT)
    before = files(disk)
    with pytest.raises(LostVote, match="has term 2, but the log beside it is missing"):
        Wal.create(disk, "wal", IDENTITY, SEGMENT_BYTES)
    assert files(disk) == before


@pytest.mark.parametrize(("offset", "problem"), [(12, "format version 3"), (40, "unknown flags 0x3")])
def test_a_copy_from_a_later_version_is_not_taken_for_damage(offset: int, problem: str) -> None:
    disk, _ = voted()
    data = bytearray(disk.read(COPIES[0]))
    data[offset] = 3
    struct.pack_into("<I", data, 8, fmt.checksum(0, bytes(data[12:])))
    disk.restore(COPIES[0], bytes(data))
    assert problem in refusal(disk, UnsupportedLog)


def test_a_log_of_version_1_is_refused_with_the_way_to_move_its_data() -> None:
    disk = FaultyDisk()
    header = struct.pack("<IQI QQQ QQI", 1, *[0] * 8) + IDENTITY
    disk.create(SEGMENT, SEGMENT_BYTES).write(0, fmt.encode_record(fmt.RecordType.SEGMENT, header, 0)[0])
    message = refusal(disk, UnsupportedLog)
    assert "format version 1 (expected 3)" in message
    assert "`raftctl snapshot save`" in message
    assert "`raftctl snapshot restore`" in message
    assert "damage" not in message


def test_an_append_takes_one_write_and_one_sync() -> None:
    """It also writes the extent, without a sync."""
    disk, wal = voted(segment_bytes=16 << 10)
    disk.cut_power(after=3)
    wal.write([wal.encode((2, 7, 2), [Entry(2, 2, EntryKind.NORMAL, b"data")])])


@pytest.mark.parametrize("operations", range(20))
def test_an_interrupted_first_start_can_be_repeated(operations: int) -> None:
    for seed in range(10):
        disk = FaultyDisk(seed)
        disk.cut_power(after=operations)
        with contextlib.suppress(PowerCut):
            Wal.create(disk, "wal", IDENTITY, SEGMENT_BYTES)
        disk.crash()
        if not any(name.endswith(".wal") for name in disk.list("wal")):
            Wal.create(disk, "wal", IDENTITY, SEGMENT_BYTES)
        assert restart(disk) == ((0, 0), None)


@pytest.mark.slow
@pytest.mark.parametrize("first", ["power failure", "kill", "failed sync"])
@pytest.mark.parametrize("in_vote", range(7))
def test_a_vote_survives_a_crash_in_its_write_and_another_in_the_repair(first: str, in_vote: int) -> None:
    """Once a start has used a vote, either copy alone must keep it."""
    for seed in range(96):
        disk, wal = voted(seed)
        possible = {(2, 7), (3, 9)}
        if first == "failed sync":
            disk.fail("sync", errno.EIO, after=in_vote // 2)
        else:
            disk.cut_power(after=in_vote)
        with contextlib.suppress(PowerCut, WalError):
            wal.write([wal.encode((3, 9, 1), ())])
            possible = {(3, 9)}
        (disk.crash if first == "power failure" else disk.kill)()
        disk.cut_power(after=4 + seed % 16)
        with contextlib.suppress(PowerCut):
            found, _ = restart(disk)
            assert found in possible
            possible = {found}
        disk.crash()
        if len(possible) == 1 and all(copy.vote for copy in votes.read_copies(disk, "wal")):
            disk.remove(COPIES[seed // 16 % 2])
        assert restart(disk)[0] in possible
