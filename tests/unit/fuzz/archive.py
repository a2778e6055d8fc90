"""Fuzz targets for the archive of a continuous backup: the framing of its blocks, their contents, names and
manifests."""

import contextlib
import struct
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path, PurePosixPath

from google.protobuf.message import Message

from raftkv.backup import archive
from raftkv.backup.archive import ArchiveError, BlockDecoder, BlockEncoder, Catalog, export, verify
from raftkv.backup.archive.block_codec import checked_blocks
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.manifests import read_label
from raftkv.backup.archive.names import DAMAGED, LABEL, BaseBackup, ManifestName, RestorePoint, Verdict, parse
from raftkv.backup.archive.targets import locate
from raftkv.backup.archiver import ArchiveOptions, retention
from raftkv.pb import archive_pb2
from raftkv.protocol.checksum import crc32c
from tests.support.released.samples import DIRECTORY
from tests.unit.backup.archive.world import MemoryBucket
from tests.unit.fuzz.bytestream import Choices
from tests.unit.fuzz.files import MEMORY
from tests.unit.fuzz.target import Target

HEADER = struct.Struct("<4sBBII")
"""Magic, version, kind, length of the payload, and checksum."""


def recorded(directory: str) -> dict[str, bytes]:
    """Return the files in a directory of the data that a real member wrote."""
    with tarfile.open(DIRECTORY / "1.0.0rc1.tar.xz") as packed:
        files = {PurePosixPath(one.name): packed.extractfile(one) for one in packed}
        return {
            path.name: file.read() for path, file in sorted(files.items()) if file and str(path.parent) == directory
        }


PLAIN, ENCRYPTED = recorded("plain"), recorded("encrypted")
DECODER = BlockDecoder([recorded(".")["key"].decode().strip()])
WRITTEN = {block for name, data in (PLAIN | ENCRYPTED).items() for block in DECODER.decode(name, data)}


def sealed(data: bytes) -> bytes:
    """Return an object with valid checksums, because a wrong checksum would hide all other damage."""
    found, offset = bytearray(data), 0
    while offset + HEADER.size <= len(data):
        start = offset + HEADER.size
        payload = data[start : start + HEADER.unpack_from(data, offset)[3]]
        struct.pack_into("<I", found, start - 4, crc32c(data[offset : start - 4] + payload))
        offset = start + len(payload)
    return bytes(found)


def blocks(data: bytes) -> None:
    """An object is rejected with a clear error, or opened. Without a corrected checksum, no block has changed."""
    choices = Choices(data)
    corrected = choices.byte() & 1
    content = sealed(choices.rest()) if corrected else choices.rest()
    with contextlib.suppress(ArchiveError):
        checked_blocks("object", content)
    with contextlib.suppress(ArchiveError):
        for block in DECODER.decode("object", content):
            assert corrected or block in WRITTEN


def example() -> tuple[str, bytes, str, bytes]:
    """Return name and contents of the first base backup, and of one object with all changes after it."""
    (timeline,) = Catalog({name: len(data) for name, data in PLAIN.items()}).timelines.values()
    base = timeline.base_backups[0]
    (name,) = base.names
    (chunk,) = DECODER.decode(name, PLAIN[name])
    merged = archive_pb2.ArchivedChanges()
    for changes in timeline.changes:
        for block in DECODER.decode(changes.name, PLAIN[changes.name]):
            merged.MergeFromString(block)
    segment = timeline.changes[-1]._replace(first=merged.entries[0].index)
    return name, chunk, segment.name, merged.SerializeToString()


BASE_NAME, CHUNK, CHANGES_NAME, CHANGES = example()
NAMES = f"{BASE_NAME}\n{CHANGES_NAME}".encode()
NUMBERS = (0, 1, 2, 5, 12, -1, 1 << 31, (1 << 63) - 1, -1 << 63)


def altered(data: bytes) -> bytes:
    """Return the changes with other values in some fields. Most changes of their bytes only break the encoding."""
    block, choices = archive_pb2.ArchivedChanges.FromString(CHANGES), Choices(data)
    parts: list[Message] = [*block.hashes]
    for entry in block.entries:
        parts += [entry, *entry.kvs, *entry.items]
    for _ in range(len(data) // 4):
        part = choices.choose(parts)
        name = choices.choose([field.name for field in part.DESCRIPTOR.fields])
        old, number, size = getattr(part, name), choices.choose(NUMBERS), choices.byte()
        if isinstance(old, bytes):
            like = [getattr(other, name) for other in parts if type(other) is type(part)]
            setattr(part, name, like[size % len(like)] if number > 1 else old[: size % 16])
        elif isinstance(old, int):
            with contextlib.suppress(ValueError):
                setattr(part, name, number)
        else:
            part.ClearField(name)
    return block.SerializeToString()


OBJECTS: tuple[Callable[[bytes], dict[str, bytes]], ...] = (
    lambda data: {BASE_NAME: CHUNK, CHANGES_NAME: data},
    lambda data: {BASE_NAME: data, CHANGES_NAME: CHANGES},
    lambda data: dict(zip(data.decode("latin-1").split("\n"), (CHUNK, CHANGES, CHANGES, CHUNK), strict=False)),
    lambda data: {BASE_NAME: CHUNK, CHANGES_NAME: altered(data)},
)
"""Functions that return an archive's contents by name, given its changes, its base backup, its names or other
fields."""
TARGETS_TO_RESTORE = (archive.Target(), archive.Target(revision=5))
SEEDS = (b"\0\0" + CHANGES, b"\0\1" + CHANGES, b"\1\0" + CHUNK, b"\2\0" + NAMES)


def contents(data: bytes) -> None:
    """Whatever blocks with valid checksums contain, an export and a verification succeed or fail with a clear error.

    A failed export leaves no file.
    """
    choices = Choices(data)
    objects, point = choices.choose(OBJECTS), choices.choose(TARGETS_TO_RESTORE)
    bucket = MemoryBucket()
    bucket.objects = {
        name: BlockEncoder().encode_object(name, [block]) for name, block in objects(choices.rest()).items()
    }
    with tempfile.TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as directory:
        try:
            str(export(bucket, DECODER, point, f"{directory}/snapshot").point)
        except ArchiveError:
            assert data not in SEEDS
            assert not any(Path(directory).iterdir())
        try:
            verify(bucket, DECODER, directory=directory)
        except ArchiveError:
            assert data not in SEEDS


PARENT, CHILD = "0" * 16, "1" * 16
BASES = [BaseBackup(one, RestorePoint(1, revision, 1), 1) for one, revision in ((PARENT, 5), (CHILD, 9))]
MANIFEST = archive_pb2.TimelineManifest(cluster_id=1, members=["a", "b"], supersedes={PARENT: 1}, silence_ms=1)
MANIFEST.ancestry.parent = MANIFEST.ancestry.root = PARENT
MANIFEST.ancestry.revision = 5
MESSAGES = (MANIFEST.SerializeToString(), archive_pb2.ArchiveLabel(recipients=["age1"]).SerializeToString())
TARGETS_TO_LOCATE = (
    *TARGETS_TO_RESTORE,
    archive.Target(time_us=1),
    archive.Target(revision=5, timeline=CHILD, ancestors=True),
)


def locate_all(bucket: MemoryBucket) -> None:
    """Locate targets of each kind, which may only fail with a clear error."""
    catalog = Catalog.read(bucket)
    for target in TARGETS_TO_LOCATE:
        with contextlib.suppress(ArchiveError):
            assert locate(bucket, DECODER, catalog, target, 1).span in catalog.spans


def manifests(data: bytes) -> None:
    """A label is read or is damaged. No manifest, even with a cycle of parents, hides a timeline that is named."""
    bucket = MemoryBucket()
    bucket.objects = {base.names[0]: b"x" for base in BASES}
    for name in (LABEL, ManifestName(PARENT).name, ManifestName(CHILD).name):
        bucket.put(name, BlockEncoder().encode_object(name, [data]))
    with contextlib.suppress(Damaged):
        assert read_label(bucket) is not None
    locate_all(bucket)
    assert locate(bucket, DECODER, Catalog.read(bucket), archive.Target(timeline=CHILD), 1).span.timeline == CHILD


VERDICTS = [
    Verdict(BASE_NAME[:16], verified, 1, RestorePoint(index=9, revision=5, time_us=1)).name
    for verified in (True, False)
]
LISTING = "\n".join([LABEL, ManifestName(PARENT).name, BASE_NAME, CHANGES_NAME, CHANGES_NAME + DAMAGED, *VERDICTS])


def names(data: bytes) -> None:
    """Each name has one spelling, and the retention deletes only listed objects, but never the newest base backup."""
    bucket = MemoryBucket()
    bucket.objects = dict.fromkeys(data.decode("latin-1").split("\n"), b"x")
    for name in bucket.objects:
        if (found := parse(name, 1)) is not None:
            assert name.rpartition("-")[0] == found.stem if isinstance(found, BaseBackup) else name == found.name
    locate_all(bucket)
    now, options = retention.Now(1 << 70, 1 << 70), ArchiveOptions(retention_seconds=1)
    for timeline in Catalog.read(bucket).timelines.values():
        timeline.verified()
        deleted = {*retention.expired(timeline, timeline.base_backups, now, options), *retention.merged(timeline)}
        assert deleted <= timeline.sizes.keys()
        assert all(deleted.isdisjoint(base.names) for base in timeline.base_backups[-1:])


FRAMED = [b"".join(data for name, data in one.items() if "-changes-" in name) for one in (PLAIN, ENCRYPTED)]
TARGETS = (
    Target("archive_blocks", blocks, tuple(bytes([corrected]) + one for corrected in (0, 1) for one in FRAMED), 8192),
    Target("archive", contents, (*SEEDS, b"\3\0abcd", b"\3\1efghijkl"), 8192),
    Target("archive_manifests", manifests, MESSAGES, 1024),
    Target("archive_names", names, (LISTING.encode(),), 2048),
)
