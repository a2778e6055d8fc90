"""Damage gives an error that names the file, or does not matter. It never gives a wrong answer.

Guarantees: damage-contained.
"""

import errno
import io
from collections.abc import Callable
from contextlib import suppress
from itertools import permutations
from unittest.mock import patch

import pytest

from raftkv.backup.snapshot.etcd_writer import etcd_database
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code
from raftkv.server.datadir import first_start
from raftkv.server.datadir.data_dir import DataDir
from raftkv.simulation.world.disk import DiskOutage, FaultyDisk
from raftkv.store.engine import LEASES, Backend, StoreDamaged, Unpacker, UnsupportedFormat, deltas, manifest
from raftkv.store.mvcc import Events, Store, hash_as_etcd
from raftkv.store.wal import LoggedState, WalContents
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import compact
from tests.support.faults.recording_disk import RecordingDisk
from tests.unit.store.engine import stores
from tests.unit.store.engine.stores import DIRECTORY, files, open_store, put, small_store, state
from tests.unit.store.mvcc.contents import contents

MANIFEST = f"{DIRECTORY}/manifest"


def sound_store(disk: FaultyDisk) -> Store:
    store = small_store(disk)
    # A backup would decode this record.
    store.backend.delete(LEASES, b"lease")
    store.flush()
    return store


def gets(store: Store) -> object:
    return [store.cached_get(bytes([key])) for key in b"abcdef"]


def events(store: Store) -> object:
    first = store.history.first_at(store.compacted_revision)
    return finish(Events(store, first, UNLIMITED).encode(range(first, store.position), True))


def backup(store: Store) -> object:
    file = io.BytesIO()
    file.writelines(etcd_database(store.view())[1])
    return file.getvalue()


def rewritten(store: Store) -> object:
    stores.defragment(store.backend)
    return state(Store(Backend(DIRECTORY, store.backend.files.disk)))


def cold_contents(store: Store) -> object:
    disk = store.backend.files.disk
    assert isinstance(disk, FaultyDisk)
    disk.cold = 1.0
    return contents(store)


READERS: list[Callable[[Store], object]] = [
    state,
    contents,
    gets,
    events,
    backup,
    lambda store: hash_as_etcd(store.view()),
    lambda store: stores.packed(store.backend),
    cold_contents,
    rewritten,
]


def disk_with(images: dict[str, bytes]) -> FaultyDisk:
    disk = FaultyDisk()
    for path, image in images.items():
        disk.create(path, 0).write(0, image)
    return disk


class Original:
    """The files of a small store, and what each reader gets from them."""

    def __init__(self) -> None:
        disk = FaultyDisk()
        with patch.object(deltas, "INLINE_BYTES", 50):
            assert sound_store(disk).backend.deltas.parts
        self.images = files(disk)
        store = open_store(disk)
        self.answers = [read(store) for read in READERS]

    def noticed(self, changes: dict[str, bytes | None]) -> int:
        """Replace or remove files, check all answers, and return how many readers report the damage."""
        images = {path: image for path, image in (self.images | changes).items() if image is not None}
        disk, errors = disk_with(images), []
        try:
            store = open_store(disk)
        except StoreDamaged as error:
            assert files(disk) == images, "a refused start changes nothing"
            errors = [error] * len(READERS)
        else:
            for read, answer in zip(READERS, self.answers, strict=True):
                try:
                    assert read(store) == answer
                except StoreDamaged as error:
                    errors.append(error)
        for one in errors:
            assert (one.code, one.path in changes, one.path in one.message) == (Code.DATA_LOSS, True, True)
        return len(errors)


@pytest.fixture(scope="module")
def original() -> Original:
    return Original()


def flipped(image: bytes, offset: int) -> bytes:
    return image[:offset] + bytes([image[offset] ^ 1 << offset % 8]) + image[offset + 1 :]


def dead_bytes(original: Original) -> list[tuple[str, int]]:
    return [
        (segment.file.path, offset)
        for segment in Backend(DIRECTORY, disk_with(original.images)).history.segments
        for row in range(len(segment.keys))
        if segment.file is not None and segment.dead[row]
        for offset in range(segment.offset(row), segment.offset(row + 1))
    ]


@pytest.mark.slow
def test_a_flipped_bit_is_noticed_in_every_byte_except_those_of_dead_values(original: Original) -> None:
    harmless = [
        (path, offset)
        for path, image in original.images.items()
        for offset in range(len(image))
        if not original.noticed({path: flipped(image, offset)})
    ]
    assert harmless == dead_bytes(original) != []


@pytest.mark.slow
def test_a_scrub_finds_a_bit_that_flips_after_the_start_in_the_same_bytes(original: Original) -> None:
    def is_found(path: str, offset: int) -> bool:
        disk = disk_with(original.images)
        backend, first = Backend(DIRECTORY, disk), 0
        disk.flip(path, offset, offset % 8)
        while (scrub := backend.begin_scrub(first)) is not None:
            first = scrub.end
            with suppress(StoreDamaged):
                sum(scrub.chunks())
        return backend.damage is not None and backend.damage.path == path

    segments = {path: image for path, image in original.images.items() if path.endswith(".seg")}
    places = [(path, at) for path, image in segments.items() for at in range(len(image))]
    assert [place for place in places if not is_found(*place)] == dead_bytes(original)


def test_a_start_refuses_files_that_are_truncated_missing_or_exchanged(original: Original) -> None:
    images = original.images
    changes: list[dict[str, bytes | None]] = [{path: None} for path in images]
    changes += [{path: image[:size]} for path, image in images.items() for size in range(len(image))]
    changes += [{path: bytes(len(image))} for path, image in images.items()]
    changes += [{one: images[other]} for one, other in permutations(images, 2)]
    changes += [{one: images[other], other: images[one]} for one, other in permutations(images, 2)]
    for change in changes:
        assert original.noticed(change) == len(READERS)


def test_intact_values_of_another_store_are_noticed(original: Original) -> None:
    """The other store has the same keys and sizes, so its values would decode."""
    for path, image in original.images.items():
        if path.endswith(".seg"):
            assert original.noticed({path: image.replace(b"v00", b"w00")}) >= len(READERS) - 1


def test_a_stale_manifest_gives_its_own_flush_or_is_refused() -> None:
    """A member then finds that its log does not continue the store, or applies the entries again."""
    disk = FaultyDisk()
    store = sound_store(disk)
    stale, then = files(disk)[MANIFEST], state(store)
    put(store, b"gh")
    store.flush()
    assert state(Store(Backend(DIRECTORY, disk_with(files(disk) | {MANIFEST: stale})))) == then
    stores.defragment(store.backend)
    with pytest.raises(StoreDamaged, match=r"\.seg is missing"):
        Backend(DIRECTORY, disk_with(files(disk) | {MANIFEST: stale}))


def test_a_stale_segment_with_the_name_of_a_later_one_is_refused() -> None:
    """A crash before the manifest lets the next flush use the name again."""
    disk = FaultyDisk()
    store = sound_store(disk)
    put(store, b"g")
    disk.fail("rename", errno.EIO)
    with suppress(OSError):
        store.flush()
    stale = files(disk)
    disk.crash()
    store = open_store(disk)
    put(store, b"h")
    store.flush()
    path = store.backend.files.segment_path(4)
    with pytest.raises(StoreDamaged, match=f"{path} fails the checksum of its index"):
        Backend(DIRECTORY, disk_with(files(disk) | {path: stale[path]}))


@pytest.mark.slow
def test_damage_in_transit_never_gives_a_wrong_answer() -> None:
    sender = sound_store(FaultyDisk())
    stream, expected = stores.packed(sender.backend), state(sender)
    for offset in range(len(stream)):
        disk = FaultyDisk()
        unpacker = Unpacker(disk, DIRECTORY, 2)
        with suppress(StoreDamaged, ValueError):
            assert state(Store(stores.unpack(unpacker, flipped(stream, offset)))) == expected
            assert stream[offset] == 0, "only dead values, which are sent as zeros, have no checksum"
        unpacker.discard()
        assert not files(disk)


@pytest.mark.parametrize("change", [lambda data: data[:-1], lambda data: data[:20], lambda data: data + b"\0"])
def test_an_packed_the_wrong_length_is_refused(change: Callable[[bytes], bytes]) -> None:
    stream = stores.packed(sound_store(FaultyDisk()).backend)
    with pytest.raises(ValueError, match="the snapshot"):
        stores.unpack(Unpacker(FaultyDisk(), DIRECTORY, 2), change(stream))


def test_a_start_reads_no_value() -> None:
    disk = RecordingDisk()
    segments = small_store(disk).history.segments[:-1]
    for segment in segments:
        assert segment.file is not None
        segment.file.file.write(0, bytes(segment.file.values_bytes))
    disk.operations.clear()
    store = open_store(disk)
    assert disk.operations.count("read") == 1 + len(segments)
    request = pb.RangeRequest(key=b"a", range_end=b"z", keys_only=True)
    assert len(pb.RangeResponse.FromString(b"".join(store.range(request))).kvs) == 5


def test_a_damaged_segment_is_not_rewritten_and_can_be_compacted_away() -> None:
    disk = FaultyDisk()
    store = small_store(disk)
    segment = store.history.segments[0]
    assert segment.file is not None
    disk.flip(segment.file.path, segment.offset(2) + 8, 0)
    before, rewrite = files(disk), store.backend.begin_rewrite()
    assert rewrite is not None
    with pytest.raises(StoreDamaged, match="in revision 4"):
        rewrite.write()
    store.backend.end_rewrite(rewrite)
    store.flush()
    assert files(disk) == before
    assert store.backend.begin_rewrite() is None, "it would fail again"
    put(store, b"cg")
    compact(store, store.revision)
    store.flush()
    assert segment.file.path not in files(disk)
    assert len(contents(open_store(disk))) == 6


def test_a_value_that_changes_in_memory_does_not_get_a_valid_checksum() -> None:
    disk = FaultyDisk()
    store = stores.new_store(disk)
    put(store, b"a")
    values = store.history.segments[-1].values
    values[0] = flipped(values[0], len(values[0]) - 1)
    store.flush()
    with pytest.raises(StoreDamaged):
        contents(open_store(disk))


def test_a_read_error_is_reported_as_damage() -> None:
    disk = RecordingDisk()
    store = small_store(disk)
    disk.fail("read", errno.EIO)
    with pytest.raises(StoreDamaged, match=r"\.seg cannot be read at byte \d+: Input/output error"):
        contents(store)
    assert len(contents(store)) == 5


@pytest.mark.parametrize("part", ["manifest", "index"])
def test_a_lasting_read_error_at_a_start_is_reported_as_damage(
    original: Original, part: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    data_dir = DataDir("data")
    disk = disk_with({path.replace(DIRECTORY, data_dir.store, 1): image for path, image in original.images.items()})
    if part == "index":
        # Only the manifest is read as a whole.
        monkeypatch.setattr(disk, "read", disk.copy(data_dir.store).read)
    disk.outage = DiskOutage(data_dir.store, ("read",), errno.EIO, 1.0)
    with pytest.raises(StoreDamaged, match="cannot be read"):
        first_start.open_store(disk, data_dir, WalContents(b"", LoggedState(term=1, voted_for=0, commit=0)))


@pytest.mark.parametrize("version", [1, 3])
def test_another_format_version_is_refused_untouched(version: int, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = FaultyDisk()
    with monkeypatch.context() as patched:
        patched.setattr(manifest, "FORMAT_VERSION", version)
        stream = stores.packed(small_store(disk).backend)
    before = files(disk)
    with pytest.raises(UnsupportedFormat, match=f"format version {version}.*snapshot save.*snapshot restore"):
        open_store(disk)
    with pytest.raises(UnsupportedFormat):
        Unpacker(disk, DIRECTORY, 2).write(stream)
    assert files(disk) == before


def test_a_bad_sector_names_its_key_and_stops_no_backup_once_the_value_is_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    store = sound_store(FaultyDisk())
    segment, row = store.history.find(store.newest(b"c"))
    assert segment.file is not None
    read, bad = segment.file.file.read, segment.offset(row)

    def read_around_bad_sector(offset: int, length: int) -> bytes:
        if offset <= bad < offset + length:
            raise OSError(errno.EIO, "Input/output error")
        return read(offset, length)

    monkeypatch.setattr(segment.file.file, "read", read_around_bad_sector)
    with pytest.raises(StoreDamaged, match="in a value of key 'c'") as error:
        backup(store)
    assert "'c'" not in error.value.problem
    put(store, b"c")
    put(store, b"g")
    compact(store, store.revision)
    assert backup(store)
