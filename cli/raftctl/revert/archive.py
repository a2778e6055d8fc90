"""Exports a restore point of an archive, in the history of the cluster that its keys will be written to.

Several clusters may have written to an archive, even with the same cluster ID. So the cluster is asked for its
timeline.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from raftctl.failure import Failure
from raftctl.reading.archives import byte_progress, make_decoder, opened_archive, print_notes
from raftctl.reading.files import Snapshot, opened
from raftctl.signals import unwinding_on_signals
from raftkv.backup.archive import Bucket, Catalog, Exported, Target, export
from raftkv.backup.archive.exporting import USE_ANYWAY, scratch_directory
from raftkv.backup.archive.manifests import describe_writer, read_manifests
from raftkv.backup.archive.targets import candidates, describe_choices
from raftkv.client import Client
from raftkv.client.errors import Refused
from raftkv.client.rpcs import Rpc
from raftkv.pb.backup_pb2 import TimelineRequest, TimelineResponse
from raftkv.protocol.status import Code
from raftkv.system.progress_bars import progress_bars

TIMELINE = Rpc("/raftkvpb.Backup/Timeline", TimelineRequest, TimelineResponse, repeatable=True)


class Archived(NamedTuple):
    """A restore point of an archive."""

    file: Snapshot
    revision: int
    timeline: str
    warning: str | None
    """Why the cluster may never have had these values."""


@contextlib.contextmanager
def from_archive(client: Client, url: str, target: Target, *, identity: str | None) -> Iterator[Archived]:
    """Export a restore point of an archive to a temporary snapshot, and keep that open until the block ends.

    Args:
        url: the location of the archive.
        target: the restore point. Without a timeline, it must be in the cluster's history.
        identity: file with the private keys, if the archive is encrypted.

    Raises:
        Failure: the restore point is unavailable or needs --timeline, or there is no room for the temporary files.
        ClientError: the cluster does not answer.
    """
    named = target.timeline is not None
    # Unwind on a signal, so that the scratch directory is removed: its files are not encrypted.
    with opened_archive(url) as bucket, unwinding_on_signals(), scratch_directory(None) as directory:
        catalog, path = Catalog.read(bucket), os.path.join(directory, "snapshot.db")
        if not named:
            target = replace(target, timeline=_own_timeline(bucket, catalog, _ask(client)), ancestors=True)
        with progress_bars(transient=True) as bars:
            done = export(bucket, make_decoder(identity), target, path, progress=byte_progress(bars))
        if done.mismatch:
            raise Failure(f"{done.mismatch}. {USE_ANYWAY}")
        # Ask again, because an export can take minutes.
        cluster = _ask(client)
        if (warning := _doubt(bucket, catalog, cluster, done)) is not None and not named:
            raise Failure(f"{warning}: to read it anyway, use --timeline {done.timeline}")
        if warning is None and done.timeline == cluster.timeline and cluster.url != bucket.url:
            warning = f"the cluster archives to {cluster.url}: check that {bucket.url} is that archive, or a copy of it"
        print_notes(done.notes)
        print(f"Read {done.point} of timeline {done.timeline}", file=sys.stderr)
        with opened(path) as file:
            yield Archived(file, done.point.revision, done.timeline, warning)


def _ask(client: Client) -> TimelineResponse:
    """Return the timeline of the cluster. etcd has none."""
    try:
        return client.call(TIMELINE, TimelineRequest())
    except Refused as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        return TimelineResponse()


def _own_timeline(bucket: Bucket, catalog: Catalog, cluster: TimelineResponse) -> str:
    """Return the cluster's timeline, or its parent if a restored cluster has not written to this archive."""
    for timeline in (cluster.timeline, cluster.parent):
        if catalog.timeline(timeline).base_backups:
            return timeline
    own = f"its timeline is {cluster.timeline} in {cluster.url}" if cluster.timeline else "it reports no timeline"
    problem = f"{bucket.url} has no backup of this cluster ({own}): check --from and --endpoints"
    if others := [one for one in catalog.timelines.values() if one.base_backups]:
        problem += f", or choose {describe_choices(others, read_manifests(bucket, catalog.timelines))}"
    raise Failure(problem)


def _doubt(bucket: Bucket, catalog: Catalog, cluster: TimelineResponse, done: Exported) -> str | None:
    """Return why a restore point may not be in the cluster's history; None if it is."""
    point = f"revision {done.point.revision} of timeline {done.timeline}"
    if done.timeline == cluster.timeline:
        if cluster.HasField("last_index") and done.point.index > cluster.last_index:
            return f"this cluster is not archiving now, so a copy of it may have written {point}"
        return None
    limits = candidates(bucket, catalog, Target(timeline=cluster.parent, ancestors=True)) if cluster.parent else {}
    if done.timeline not in limits:
        writer = describe_writer(read_manifests(bucket, [done.timeline]).get(done.timeline))
        return (
            f"these values may be another cluster's: timeline {done.timeline} ({writer}) is not known to be in the "
            "history of this one"
        )
    if done.point.revision > (last := min(limits[done.timeline], cluster.parent_revision)):
        return f"{point} is not in the history of this cluster, which left that timeline after revision {last}"
    return None
