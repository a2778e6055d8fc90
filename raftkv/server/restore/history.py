"""What speaks against a restore: the record of an earlier one, or a timeline that still grows.

A token overrules either. It is derived from the records, and each restore adds a record, so it works only once. It
proves that an operator has read the refusal, and is not a secret.
"""

import logging
import os
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.backup.archive import ArchiveError, BlockEncoder, Bucket, Catalog
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.directory import DirectoryBucket
from raftkv.backup.archive.manifests import read_manifests, stopped_after_seconds, write_label
from raftkv.backup.archive.names import RestoreRecord
from raftkv.backup.archive.revisions import highest_revision, related_timelines, start_revision
from raftkv.backup.archive.targets import choose_timeline
from raftkv.pb.archive_pb2 import TimelineManifest
from raftkv.pb.peer_pb2 import RestoredState
from raftkv.server.config import Config, StartError
from raftkv.server.restore.source import RestoreSource, digest

logger = logging.getLogger(__name__)

RECORDS_SUFFIX = ".restores"
"""Added to the path of a snapshot file, to name the directory with the records of its restores."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Listing:
    """One listing of the source and of --backup-url."""

    timeline: str
    """The timeline whose relatives count. Empty for a file, to which any timeline may be related."""
    restores: list[RestoreRecord]
    ends: dict[str, int]
    """The last index of each related timeline."""
    highest_revision: int
    silence_seconds: float
    """Time within which a running cluster would extend one of these timelines."""


class RestoreHistory:
    """The records and timelines that concern one source."""

    def __init__(self, config: Config, source: RestoreSource, open_bucket: Callable[[str], Bucket]) -> None:
        self._config = config
        self._source = source
        self._buckets: list[Bucket] = [
            source.archive or DirectoryBucket(os.path.abspath(source.location) + RECORDS_SUFFIX)
        ]
        if (
            config.backup_url not in ("", "none")
            and (backup := open_bucket(config.backup_url)).url != self._buckets[0].url
        ):
            self._buckets.append(backup)

    def listing(self, timeline: str = "") -> Listing:
        """List the archives. `timeline` is that of an earlier listing, if there is one to compare with. Blocks.

        Raises:
            ArchiveError: one cannot be read, the operator has to choose a timeline, or the source is an old copy.
        """
        # List the source last, so that it never seems to lag if both URLs lead to the same growing archive.
        catalogs = [Catalog.read(bucket) for bucket in reversed(self._buckets)][::-1]
        manifests: dict[str, TimelineManifest] = {}
        ends: dict[str, int] = {}
        for bucket, catalog in zip(self._buckets, catalogs, strict=True):
            manifests |= read_manifests(bucket, catalog.timelines)
            ends |= {one.id: max(one.end.index, ends.get(one.id, 0)) for one in catalog.timelines.values()}
        if self._source.archive is not None and not timeline:
            timeline = choose_timeline(self._source.archive, catalogs[0], self._source.target.timeline).id
            self._check_not_stale(catalogs[0].timeline(timeline), catalogs[-1].timeline(timeline))
        related = related_timelines(timeline, ends, manifests)
        return Listing(
            timeline=timeline,
            restores=sorted({one for catalog in catalogs for one in catalog.restores}),
            ends={one: ends[one] for one in sorted(related)},
            highest_revision=max(highest_revision(catalog, related) for catalog in catalogs),
            silence_seconds=max((stopped_after_seconds(one, manifests) for one in related), default=0.0),
        )

    def _check_not_stale(self, source: Timeline, backup: Timeline) -> None:
        """Raise ArchiveError if the newest point is wanted, but --backup-url has more of the source's timeline."""
        target = self._source.target
        if target.revision is None and target.time_us is None and backup.end.revision > source.end.revision:
            raise ArchiveError(
                f"{self._source.location} ends with {source.end}, but {self._buckets[-1].url} goes on to {backup.end}: "
                f"restore from there, or accept the loss with --restore-rev {source.end.revision}"
            )

    def record(self, state: RestoredState, revision: int, cluster_id: int) -> None:
        """Record in each writable archive that a cluster starts from `state` at a revision. Blocks.

        Raises:
            ArchiveError: none is writable.
        """
        record = RestoreRecord(revision, cluster_id, self._source.request, _digest_of(state))
        problems: list[str] = []
        for bucket in self._buckets:
            try:
                # Never create the archive that would hold the only record: an absent mount may hide earlier ones.
                if self._source.archive is None and not problems and not bucket.list():
                    write_label(bucket, BlockEncoder(self._config.backup_recipient))
                bucket.put(record.name, b"")
            except ArchiveError as error:
                problems.append(str(error))
        if len(problems) == len(self._buckets):
            raise ArchiveError(
                f"the restore cannot be recorded, so a forgotten flag could repeat it: {'; '.join(problems)}. If the "
                "source is read-only, create another archive with `raftctl backup init`, and name it in --backup-url"
            )
        for problem in problems:
            logger.warning("the restore is recorded in only one place: %s", problem)

    def start_revision(self, listing: Listing, state: RestoredState) -> int:
        """Return the first revision of the new cluster.

        Raises:
            StartError: --restore-start-revision is too low.
            ArchiveError: the revision would be too high.
        """
        given, highest = self._config.restore_start_revision, max(listing.highest_revision, state.revision)
        lowest = highest + 1 if self._source.archive is None else start_revision(highest)
        if 0 < given < lowest:
            raise StartError(
                f"the new cluster cannot start at revision {given}, because clients may have seen {highest} and later "
                f"ones: use --restore-start-revision {start_revision(highest)}"
            )
        return given or lowest

    # Tokens

    def _stem(self, listing: Listing) -> str:
        return digest(self._source.request, listing.timeline, listing.restores)[:10]

    def live_token(self, listing: Listing) -> str:
        """Return the token that allows the next restore even if the old cluster still runs."""
        return f"{self._stem(listing)}-live"

    def allows_growth(self, listing: Listing) -> bool:
        """Return whether the operator has given the `live_token`."""
        return self.live_token(listing) in self._config.restore_token

    def check_not_repeated(self, listing: Listing, state: RestoredState | None = None) -> None:
        """Raise StartError if these flags, or this state, have been restored before, and no token allows it again."""
        source, given = state and _digest_of(state), self._config.restore_token
        earlier = [one for one in listing.restores if one.request == self._source.request or one.source == source]
        # The token also covers the ends of the timelines, so an unused one expires if the cluster comes back.
        token = f"{self._stem(listing)}-{digest(listing.ends)[:6]}"
        if not earlier or token in given or self.allows_growth(listing):
            return
        if any(one.startswith(self._stem(listing)) for one in given):
            raise self._still_runs(listing, "a timeline has changed since the token was issued", "remove the token")
        raise StartError(
            f"this restore from {self._source.location} has already founded cluster {earlier[-1].cluster_id:x}"
            f"{', and the given token is used up or wrong' if given else ''}. Repeating it may discard what that "
            "cluster has written. If its data was only moved or not mounted, put it back. Otherwise check the restore "
            f"point, and give every member --restore-token {token}"
        )

    def check_not_growing(self, first: Listing, last: Listing) -> None:
        """Raise StartError if a related timeline has grown between two listings."""
        for timeline, end in last.ends.items():
            if end > first.ends.get(timeline, -1):
                raise self._still_runs(last, f"timeline {timeline} still grows", "start again")

    def _still_runs(self, listing: Listing, evidence: str, then: str) -> StartError:
        return StartError(
            f"{evidence}, so a restore from {self._source.location} could leave two clusters running. Stop the old "
            f"one, and {then}. To restore beside it, give every member --restore-token {self.live_token(listing)}"
        )


def _digest_of(state: RestoredState) -> str:
    return digest(state.timeline or state.hash.hex(), state.revision)
