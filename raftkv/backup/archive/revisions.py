"""The revision at which a restored cluster starts. It must be higher than any that a client has seen.

Otherwise a client that resumes a watch would miss changes, because the new cluster gives them revisions that it knows.
"""

from collections.abc import Collection, Iterable

from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.manifests import Manifests, root_of
from raftkv.backup.archive.names import PrunedRevision
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.store.mvcc.records import REVISION_LIMIT


def related_timelines(timeline: str, timelines: Iterable[str], manifests: Manifests) -> set[str]:
    """Return those of `timelines` that share an ancestor with one timeline, or may, because a manifest is lost."""
    root = root_of(timeline, manifests)
    return {one for one in timelines if root_of(one, manifests) == root or not {one, timeline} <= manifests.keys()}


def highest_revision(catalog: Catalog, related: Collection[str] = (), *, without: Collection[str] = ()) -> int:
    """Return the highest revision of the timelines, recorded restores and pruned timelines of an archive.

    Timelines that are not `related` count too, because a cluster that was restored from a file has no known parent.
    They are only left out if they would prevent a restore. The timelines in `without` never count.
    """
    ends = {one.id: one.end.revision for one in catalog.timelines.values() if one.id not in without}
    revisions = [end for one, end in ends.items() if one in related or end + SKIPPED_REVISIONS < REVISION_LIMIT]
    return max([catalog.pruned_revision, *revisions, *(one.start_revision for one in catalog.restores)])


def start_revision(highest: int) -> int:
    """Return the first revision of a restored cluster, given the highest one that is known to have been used.

    Raises:
        ArchiveError: it would reach `REVISION_LIMIT`.
    """
    if highest + SKIPPED_REVISIONS >= REVISION_LIMIT:
        raise ArchiveError(
            f"revision {highest} has been used, so a restore would start at 10^14 or above, where Lua clients round "
            "revisions: restore an exported file with `raftctl snapshot restore`, and restart all clients"
        )
    return highest + SKIPPED_REVISIONS


def preserve_highest_revision(bucket: Bucket, catalog: Catalog, pruned: Collection[str]) -> None:
    """Record the highest revision if deleting the `pruned` timelines would lower it. Errors as in `Bucket.put`."""
    if (highest := highest_revision(catalog)) > highest_revision(catalog, without=pruned):
        bucket.put(PrunedRevision(highest).name, b"")
