"""Exporting a restore point as an ordinary snapshot file, which raftkv and etcd both restore."""

import contextlib
import os
import struct
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from google.protobuf.message import DecodeError

from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.manifests import read_manifests
from raftkv.backup.archive.names import RestorePoint
from raftkv.backup.archive.replay import Progress, no_progress, restore
from raftkv.backup.archive.revisions import highest_revision, related_timelines, start_revision
from raftkv.backup.archive.targets import Target
from raftkv.backup.snapshot.conversion import ALL_KEYS
from raftkv.backup.snapshot.etcd_writer import write_snapshot
from raftkv.store.engine import StoreDamaged, View
from raftkv.system import resources
from raftkv.system.disk import OsDisk

USE_ANYWAY = "To use the wrong state anyway, save it with `raftctl backup export`, and give that file instead"
"""The second remedy for a `mismatch`."""
_INVALID_METADATA = (
    "the restored store has leases, users or other metadata that raftkv did not write; "
    "an earlier restore point may be intact"
)


class Exported(NamedTuple):
    """The result of an export."""

    timeline: str
    point: RestorePoint
    """The restore point that was exported."""
    keys: int
    size_bytes: int
    entries: int
    """Number of entries that were replayed after the base backup."""
    revisions: int
    """Number of revisions that were replayed after the base backup."""
    replay_seconds: float
    """Time for unpacking the base backup and replaying."""
    bump_revision: int
    """The `--bump-revision` that raises the file's revision to `start_revision`; 0 if that would be too high."""
    notes: list[str]
    """Remarks and warnings for the operator."""
    suspect: bool
    """Whether the state may be wrong, because a verification has failed."""
    mismatch: str
    """How the state has differed from a hash that the cluster recorded; empty if it has not."""


@contextlib.contextmanager
def decoding_metadata() -> Iterator[None]:
    """Turn the errors of invalid leases, users and members into ArchiveError.

    A replay does not decode them, so they only show when the store is used.
    """
    try:
        yield
    except (DecodeError, struct.error) as error:
        raise ArchiveError(_INVALID_METADATA) from error


@contextlib.contextmanager
def scratch_directory(parent: str | None) -> Iterator[str]:
    """Create a private directory in `parent`, or with the system's temporary files, and remove it afterwards.

    Raises:
        ArchiveError: it cannot be created, the disk fails while it is used, or the store in it cannot be read.
    """
    resources.raise_file_limit()
    try:
        with tempfile.TemporaryDirectory(prefix=".raftkv-restore-", dir=parent) as directory, decoding_metadata():
            yield directory
    except OSError as error:
        where = parent or tempfile.gettempdir()
        raise ArchiveError(f"cannot write in {where}: {(error.strerror or str(error)).lower()}") from error
    except StoreDamaged as error:
        raise ArchiveError(f"the restored store is damaged: {error.problem}") from error


def export(
    bucket: Bucket,
    decoder: BlockDecoder,
    target: Target,
    path: str,
    *,
    replace: bool = True,
    progress: Progress = no_progress,
) -> Exported:
    """Export a restore point as a snapshot file. Blocks, and needs room for a store beside the file.

    Args:
        replace: whether to replace that file if it exists. A suspect state never does.
        progress: called with the current stage, its processed bytes and its total bytes.

    Raises:
        ArchiveError: the target cannot be restored, or the file cannot be written. No file is left then.
    """
    catalog, disk, parent = Catalog.read(bucket), OsDisk(), os.path.dirname(os.path.abspath(path))
    manifests = read_manifests(bucket, catalog.timelines)
    with scratch_directory(parent) as scratch:
        directory = os.path.join(scratch, "store")
        os.mkdir(directory)
        started = time.perf_counter()
        with contextlib.closing(restore(bucket, decoder, target, disk, directory, progress, catalog=catalog)) as replay:
            seconds, keys = time.perf_counter() - started, replay.store.count(ALL_KEYS)
            size_bytes = _write_snapshot(replay.store.view(), path, progress, replace=replace and not replay.suspect)
    point, notes = replay.point, replay.notes
    if others := [one for one in catalog.timelines if one != replay.timeline and target.timeline is None]:
        notes.append(f"this is timeline {replay.timeline}; the archive also has {', '.join(others)} (--timeline)")
    related = related_timelines(replay.timeline, catalog.timelines, manifests)
    try:
        bump_revision = start_revision(max(highest_revision(catalog, related), point.revision)) - point.revision
    except ArchiveError as error:
        bump_revision = 0
        notes.append(str(error))
    return Exported(
        timeline=replay.timeline,
        point=point,
        keys=keys,
        size_bytes=size_bytes,
        entries=replay.entries,
        revisions=point.revision - replay.base.point.revision,
        replay_seconds=seconds,
        bump_revision=bump_revision,
        notes=notes,
        suspect=replay.suspect,
        mismatch=replay.mismatch,
    )


def _write_snapshot(view: View, path: str, progress: Progress, *, replace: bool) -> int:
    """Write a database and its SHA-256 durably, and return their size."""
    try:
        return write_snapshot(view, path, partial(progress, "writing the snapshot"), replace=replace)
    except FileExistsError as error:
        raise ArchiveError(f"{path} exists, and may be a better backup: choose another name") from error
    except ValueError as error:
        raise ArchiveError(_INVALID_METADATA) from error
