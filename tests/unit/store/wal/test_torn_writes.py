"""The log after torn writes and bit flips: it returns every acknowledged group, or refuses to open.

Guarantees: crash-safety.
"""

import errno
import os
import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftkv.raft import Entry, EntryKind
from raftkv.store.wal import CorruptLog, Wal, WalError, extent
from raftkv.store.wal.format import ENTRY, HEADER_BYTES, SECTOR_BYTES
from raftkv.store.wal.log import SMALL_GROUP_BYTES, ZERO_AHEAD_BYTES
from raftkv.store.wal.reader import WINDOW_BYTES
from raftkv.system.disk import File, OsDisk
from tests.support.faults.disk import WrappedDisk

SEGMENT = 8 << 10
type Groups = list[list[Entry]]
LIMITS = settings(
    max_examples=150,
    deadline=None,
    derandomize=True,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)


@st.composite
def groups(draw: st.DrawFn) -> Groups:
    """Groups of entries with increasing terms. Some overwrite earlier entries, as after an election."""
    made: Groups = []
    last, term = 0, 1
    for _ in range(draw(st.integers(1, 6))):
        if last and draw(st.integers(0, 4)) == 0:
            last, term = draw(st.integers(0, last - 1)), term + 1
        group = []
        for size in draw(st.lists(st.sampled_from((0, 1, 30, 700, 3000)), max_size=4)):
            last += 1
            group.append(Entry(term, last, EntryKind.NORMAL, b"\xa5" * size))
        made.append(group)
    return made


def replay(made: Groups) -> list[tuple[int, int, int, bytes]]:
    log: list[tuple[int, int, int, bytes]] = []
    for group in made:
        for entry in group:
            log = [*log[: entry.index - 1], (entry.term, entry.index, int(entry.kind), entry.data)]
    return log


def write(directory: Path, made: Groups) -> list[tuple[str, int, int]]:
    """Write each group separately, and return its file, start and end."""
    wal = Wal.create(OsDisk(), str(directory), b"identity", SEGMENT)
    places = []
    for number, group in enumerate(made):
        wal.write([wal.encode((number + 1, 7, number + 1), group)])
        path = sorted(directory.glob("*.wal"))[-1]
        places.append((path.name, contents_end(path)))
    wal.close()
    found = []
    last = ("", 0)
    for name, end in places:
        found.append((name, last[1] if last[0] == name else 0, end))
        last = (name, end)
    return found


def read(directory: Path) -> tuple[list[tuple[int, int, int, bytes]], tuple[int, int, int], str | None]:
    wal, contents = Wal.open(OsDisk(), str(directory), SEGMENT)
    wal.repair()
    wal.close()
    assert contents.identity == b"identity"
    return contents.entries, contents.hard_state, contents.repaired


@pytest.mark.skipif(not os.path.exists("/proc/self/io"), reason="not permitted here: /proc/self/io")
def test_a_small_group_between_the_zeros_counts_as_a_few_written_pages(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The zeros could otherwise share one large folio, all of which would count for each group."""

    def written_bytes() -> int:
        return int(Path("/proc/thread-self/io").read_text().split("write_bytes:")[1].split()[0])

    with closing(Wal.create(OsDisk(), str(tmp_path), b"identity", 3 * ZERO_AHEAD_BYTES)) as wal:
        # Only a page that has been synced is counted again.
        monkeypatch.setattr("raftkv.system.files.sync_data", os.fsync)
        counts = []
        for index, size in enumerate((ZERO_AHEAD_BYTES - 1500, 2500, *[SMALL_GROUP_BYTES - 1000] * 10, 10), 1):
            counts.append(written_bytes())
            wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, bytes(size))])])
        assert written_bytes() - counts[-1] <= 4 * os.sysconf("SC_PAGE_SIZE")


@pytest.mark.parametrize(("size", "zeros"), [(2000, 1.5), (SMALL_GROUP_BYTES, 0)])
def test_small_groups_write_zeros_ahead_within_their_segment(tmp_path: Path, size: int, zeros: float) -> None:
    disk, segment = OsDisk(), 5 * ZERO_AHEAD_BYTES // 2
    wal = Wal.create(disk, str(tmp_path), b"identity", segment)
    made = [[Entry(1, index + 1, EntryKind.NORMAL, b"\xa5" * size)] for index in range(segment // size + 2)]
    for group in made:
        wal.write([wal.encode((1, 0, 0), group)])
    wal.close()
    files = [path.read_bytes() for path in tmp_path.glob("*.wal")]
    assert [len(data) for data in files] == [segment, segment]
    extra = disk.times.written_bytes - sum(len(data.rstrip(b"\0")) for data in files)
    extra -= extent.BYTES * len(made)
    assert extra / ZERO_AHEAD_BYTES == pytest.approx(zeros, abs=0.02)
    assert read(tmp_path) == (replay(made), (1, 0, 0), None)


def test_a_log_truncated_within_its_header_is_refused_or_empty(tmp_path: Path) -> None:
    """If only the padding of the header was missing, this raised a ValueError."""
    Wal.create(OsDisk(), str(tmp_path), b"iii", SEGMENT).close()
    (path,) = tmp_path.glob("*.wal")
    data = path.read_bytes()
    found = []
    for length in range(104):
        path.write_bytes(data[:length])
        try:
            _, contents = Wal.open(OsDisk(), str(tmp_path))
        except CorruptLog:
            found.append("refused")
        else:
            # Without the zeros after the header, groups may be missing.
            assert (contents.entries, contents.recovering) == ([], length < 80 + HEADER_BYTES)
            found.append("empty")
    assert found == ["refused"] * 79 + ["empty"] * 25


@pytest.mark.slow
@LIMITS
@given(made=groups())
def test_written_groups_are_read_back(made: Groups, tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("wal")
    write(directory, made)
    assert read(directory) == (replay(made), (len(made), 7, len(made)), None)


@pytest.mark.slow
@LIMITS
@given(made=groups(), data=st.data())
def test_a_torn_last_group_is_removed(
    made: Groups, data: st.DataObject, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """A crash during the last write: any subset of its sectors is on disk, the others are still zero.

    Known bug (etcd #15069, NATS 2.12.1): a torn write was refused as damage, or damage was accepted as a torn
    write.
    """
    directory = tmp_path_factory.mktemp("wal")
    name, start, end = write(directory, made)[-1]
    path = directory / name
    image = bytearray(path.read_bytes())
    if start == 0:
        start = end  # The segment header before this group was already synced.
    sectors = range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES))
    lost = [sector for sector in sectors if data.draw(st.booleans())]
    for sector in lost:
        lo, hi = max(sector * SECTOR_BYTES, start), min((sector + 1) * SECTOR_BYTES, end)
        image[lo:hi] = bytes(hi - lo)
    path.write_bytes(image)
    entries, state, repaired = read(directory)
    without = (replay(made[:-1]), (len(made), 7, len(made) - 1))
    whole_log = (replay(made), (len(made), 7, len(made)))
    assert (entries, state) == whole_log or (lost and (entries, state) == without)
    assert not (repaired and (entries, state) == whole_log)
    assert read(directory)[:2] == (entries, state), "a repaired log must stay the same"


@pytest.mark.slow
@LIMITS
@given(made=groups(), data=st.data())
def test_a_flipped_bit_is_detected(made: Groups, data: st.DataObject, tmp_path_factory: pytest.TempPathFactory) -> None:
    """All acknowledged groups are read, or the log is refused and not changed.

    Known bug (etcd #15069, NATS 2.12.1): a torn write was refused as damage, or damage was accepted as a torn
    write.
    """
    directory = tmp_path_factory.mktemp("wal")
    places = write(directory, made)
    number = data.draw(st.integers(0, len(places) - 1))
    name, start, end = places[number]
    at = data.draw(st.integers(start, end - 1))
    path = directory / name
    image = bytearray(path.read_bytes())
    image[at] ^= 1 << data.draw(st.integers(0, 7))
    path.write_bytes(image)
    try:
        entries, state, _ = read(directory)
    except CorruptLog:
        assert path.read_bytes() == image, "a refused log must not be changed"
        return
    if number == len(places) - 1 and (entries, state) != (replay(made), (len(made), 7, len(made))):
        # With a damaged marker, the last group looks like a torn write (see docs/formats.md).
        assert at >= end - 40
        assert entries == replay(made[:-1])
        return
    assert (entries, state) == (replay(made), (len(made), 7, len(made)))


@pytest.mark.slow
@LIMITS
@given(made=groups(), data=st.data())
def test_a_truncated_file_is_repaired_or_refused(
    made: Groups, data: st.DataObject, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """The log contains all groups before the cut, or is refused and not changed."""
    directory = tmp_path_factory.mktemp("wal")
    places = write(directory, made)
    number = data.draw(st.integers(0, len(places) - 1))
    name, start, end = places[number]
    edges = st.sampled_from([start, end - 1, end, end - end % SECTOR_BYTES])
    path = directory / name
    image = path.read_bytes()
    size = data.draw(st.one_of(edges, st.integers(start, end), st.integers(0, len(image))))
    path.write_bytes(image[:size])
    try:
        entries, state, _ = read(directory)
    except CorruptLog:
        assert path.read_bytes() == image[:size], "a refused log must not be changed"
        assert size < max(end for file, _, end in places if file == name), "refused although no record was lost"
        return
    whole = [index for index, place in enumerate(places) if place[0] != name or place[2] <= size]
    survived = len(whole) if name == places[-1][0] else len(places)
    assert (entries, state) == (replay(made[:survived]), (len(made), 7, survived))
    assert read(directory)[:2] == (entries, state), "a repaired log must stay the same"


@pytest.mark.slow
@pytest.mark.parametrize("size", range(0, SECTOR_BYTES, 8))
def test_a_write_without_its_shared_first_sector_is_removed(size: int, tmp_path: Path) -> None:
    """Only the sector that it shares with the previous write is missing; its marker is on disk."""
    first, second = [Entry(1, 1, EntryKind.NORMAL, b"a" * size)], [Entry(1, 2, EntryKind.NORMAL, b"b" * 600)]
    name, start, end = write(tmp_path, [first, second])[-1]
    path = tmp_path / name
    image = bytearray(path.read_bytes())
    edge = (start // SECTOR_BYTES + 1) * SECTOR_BYTES
    assert image[edge:end].rstrip(b"\0")
    image[start:edge] = bytes(edge - start)
    path.write_bytes(image)
    entries, state, repaired = read(tmp_path)
    assert [entry.index for entry in entries] == [1]
    assert (state, bool(repaired)) == ((2, 7, 1), True)


def test_stale_records_after_a_torn_write_are_never_read(tmp_path: Path) -> None:
    """New groups may grow up to a stale one, after a torn write was removed."""
    wal = Wal.create(OsDisk(), str(tmp_path), b"identity", SEGMENT)
    wal.write([wal.encode((1, 0, 0), [Entry(1, 1, EntryKind.NORMAL, b"a" * 600)])])
    wal.write([wal.encode((1, 0, 0), [Entry(1, 2, EntryKind.NORMAL, b"b" * 1800)])])
    wal.close()
    path = next(tmp_path.glob("*.wal"))
    image = bytearray(path.read_bytes())
    end = len(image.rstrip(b"\0"))
    image[1024:1536] = bytes(512)
    path.write_bytes(image)
    wal, contents = Wal.open(OsDisk(), str(tmp_path), SEGMENT)
    wal.repair()
    assert contents.repaired
    assert [entry.index for entry in contents.entries] == [1]
    wal.close()
    assert not path.read_bytes()[contents_end(path) : end].strip(b"\0")


@pytest.mark.parametrize("source", ["another log", "the same segment"])
def test_markers_in_the_value_of_a_torn_write_are_ignored(tmp_path: Path, source: str) -> None:
    """The value is a piece of a log. That of another log even lies at its original offset."""
    before = [[Entry(1, index, EntryKind.NORMAL, b"a" * 100)] for index in range(1, 4)]
    other = tmp_path / "other"
    name, _, _ = write(other, [[Entry(1, index, EntryKind.NORMAL, b"b")] for index in range(1, 30)])[-1]
    directory = tmp_path / "own"
    write(directory, before)
    path = directory / name
    wal, _ = Wal.open(OsDisk(), str(directory), SEGMENT)
    wal.repair()
    start = contents_end(path)
    if source == "another log":
        value = (other / name).read_bytes()[start + HEADER_BYTES + ENTRY.size : 3000]
    else:
        value = b"x" * SECTOR_BYTES + path.read_bytes()[:start]
    wal.write([wal.encode(None, [Entry(1, 4, EntryKind.NORMAL, value)])])
    wal.close()
    with path.open("r+b") as file:
        file.seek(start)
        file.write(bytes(SECTOR_BYTES - start % SECTOR_BYTES))
    entries, _, repaired = read(directory)
    assert (entries, bool(repaired)) == (replay(before), True)


def test_a_later_group_is_found_after_a_long_run_of_zeros(tmp_path: Path) -> None:
    wal = Wal.create(OsDisk(), str(tmp_path), b"identity", 8 * WINDOW_BYTES)
    (path,) = tmp_path.glob("*.wal")
    start = contents_end(path)
    wal.write([wal.encode((1, 0, 0), [Entry(1, 1, EntryKind.NORMAL, b"a" * 5 * WINDOW_BYTES)])])
    end = contents_end(path)
    wal.write([wal.encode((1, 0, 1), [])])
    wal.close()
    with path.open("r+b") as file:
        file.seek(start)
        file.write(bytes(end - start))
    with pytest.raises(CorruptLog, match="a record is damaged"):
        Wal.open(OsDisk(), str(tmp_path))


def test_opening_needs_little_more_memory_than_the_entries(tmp_path: Path) -> None:
    wal = Wal.create(OsDisk(), str(tmp_path), b"identity", 16 << 20)
    made = [[Entry(1, index, EntryKind.NORMAL, bytes([index]) * 100_000)] for index in range(1, 21)]
    for group in made:
        wal.write([wal.encode((1, 0, 0), group)])
    wal.close()
    tracemalloc.start()
    try:
        entries, _, _ = read(tmp_path)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert entries == replay(made)
    assert peak < 3_000_000


def contents_end(path: Path) -> int:
    """Return the end of the last record, whose random checksum may end with zeros."""
    return -(-len(path.read_bytes().rstrip(b"\0")) // 8) * 8


class FailingDisk(WrappedDisk):
    """A disk whose n-th sync fails. Later ones succeed, as in Linux after a failed write-back."""

    def __init__(self, fail_at: int) -> None:
        super().__init__()
        self.left = fail_at

    def create(self, path: str, size: int) -> FailingFile:  # type: ignore[override]
        return FailingFile(super().create(path, size), self)


class FailingFile:
    def __init__(self, file: object, disk: FailingDisk) -> None:
        self._file = file
        self._disk = disk

    def write(self, offset: int, data: bytes) -> None:
        self._file.write(offset, data)  # type: ignore[attr-defined]

    def sync(self) -> None:
        self._disk.left -= 1
        if self._disk.left == 0:
            raise OSError(5, "Input/output error")
        self._file.sync()  # type: ignore[attr-defined]

    def close(self) -> None:
        self._file.close()  # type: ignore[attr-defined]


@pytest.mark.parametrize("fail_at", [5, 6, 7], ids=["first copy of the vote", "second copy", "segment"])
def test_nothing_is_acknowledged_after_a_failed_fsync(tmp_path: Path, fail_at: int) -> None:
    wal = Wal.create(FailingDisk(fail_at), str(tmp_path), b"identity", SEGMENT)
    with pytest.raises(WalError, match="Input/output error"):
        wal.write([wal.encode((1, 0, 0), [Entry(1, 1, EntryKind.NORMAL, b"a")])])
    with pytest.raises(WalError, match="failed earlier"):
        wal.write([wal.encode((1, 0, 0), [Entry(1, 2, EntryKind.NORMAL, b"b")])])
    wal.close()


def test_a_missing_segment_is_refused(tmp_path: Path) -> None:
    wal = Wal.create(OsDisk(), str(tmp_path), b"identity", SEGMENT)
    for index in range(1, 12):
        wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, b"x" * 3000)])])
    wal.close()
    segments = sorted(tmp_path.glob("*.wal"))
    assert len(segments) > 3
    segments[1].unlink()
    with pytest.raises(CorruptLog, match="is missing"):
        Wal.open(OsDisk(), str(tmp_path), SEGMENT)


def test_only_released_segments_are_removed(tmp_path: Path) -> None:
    wal = Wal.create(OsDisk(), str(tmp_path), b"identity", SEGMENT)
    for index in range(1, 12):
        wal.write([wal.encode((1, 1, index), [Entry(1, index, EntryKind.NORMAL, b"x" * 3000)])])
    before = len(list(tmp_path.glob("*.wal")))
    wal.release(5)
    wal.close()
    assert len(list(tmp_path.glob("*.wal"))) < before
    wal, contents = Wal.open(OsDisk(), str(tmp_path), SEGMENT)
    wal.repair()
    wal.close()
    assert contents.entries[0].index <= 6
    assert contents.entries[-1].index == 11
    assert contents.hard_state == (1, 1, 11)


def test_an_entry_larger_than_the_rest_of_its_segment_is_read_back(tmp_path: Path) -> None:
    """etcd 14127; also for an entry larger than a whole segment."""
    wal = Wal.create(OsDisk(), str(tmp_path), b"identity", SEGMENT)
    sizes = (SEGMENT - 1000, 900, SEGMENT * 5, 10)
    for index, size in enumerate(sizes, 1):
        wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, bytes([index]) * size)])])
    wal.close()
    wal, contents = Wal.open(OsDisk(), str(tmp_path), SEGMENT)
    wal.repair()
    wal.close()
    assert [(entry.index, len(entry.data)) for entry in contents.entries] == list(enumerate(sizes, 1))


class NearlyFull(WrappedDisk):
    """A disk without space for a whole segment."""

    left = 1 << 30

    def create(self, path: str, size: int) -> File:
        if size > self.left:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().create(path, size)


@pytest.mark.parametrize(("free", "whole"), [(2 * SEGMENT, True), (2 * SEGMENT - 1, False)])
def test_a_whole_segment_leaves_as_much_space_for_the_store(tmp_path: Path, free: int, whole: bool) -> None:
    class Measured(WrappedDisk):
        def free_bytes(self, directory: str) -> int:
            return free

    wal = Wal.create(Measured(), str(tmp_path), b"identity", SEGMENT)
    for index in range(1, 12):
        wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, b"x" * 1000)])])
    wal.close()
    assert (max(tmp_path.glob("*.wal")).stat().st_size == SEGMENT) == whole


def test_segments_are_smaller_on_a_nearly_full_disk(tmp_path: Path) -> None:
    disk = NearlyFull()
    wal = Wal.create(disk, str(tmp_path), b"identity", SEGMENT)
    disk.left = SEGMENT // 2
    for index in range(1, 12):
        wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, b"x" * 1000)])])
    disk.left, last = 0, 11
    try:
        while last < 30:
            wal.write([wal.encode((1, 0, 0), [Entry(1, last + 1, EntryKind.NORMAL, b"x" * 1000)])])
            last += 1
    except WalError as error:
        assert "No space left" in str(error)
    wal.close()
    wal, contents = Wal.open(OsDisk(), str(tmp_path), SEGMENT)
    wal.repair()
    wal.close()
    assert [entry.index for entry in contents.entries] == list(range(1, last + 1))
    assert 11 <= last < 30


@pytest.mark.parametrize("lost", range(-2, 3))
def test_a_torn_group_with_zeros_ahead_is_removed(lost: int, tmp_path: Path) -> None:
    disk, sizes = OsDisk(), (ZERO_AHEAD_BYTES - 1500, 2500)
    made = [[Entry(1, index, EntryKind.NORMAL, b"\xa5" * size)] for index, size in enumerate(sizes, 1)]
    wal = Wal.create(disk, str(tmp_path), b"identity", 3 * ZERO_AHEAD_BYTES)
    for group in made:
        wal.write([wal.encode((1, 0, 0), group)])
    wal.close()
    # Each copy of the vote was written twice, and the extent at the start and after each group.
    others = 4 * (tmp_path / "vote.0").stat().st_size + 3 * extent.BYTES
    assert disk.times.written_bytes == 2 * ZERO_AHEAD_BYTES + others
    with next(tmp_path.glob("*.wal")).open("r+b") as file:
        file.seek(ZERO_AHEAD_BYTES + lost * SECTOR_BYTES)
        file.write(bytes(SECTOR_BYTES))
    entries, _, repaired = read(tmp_path)
    assert (entries, bool(repaired)) == (replay(made[:1]), True)
