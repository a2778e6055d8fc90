"""Reads the selected keys from a cluster or a snapshot file, sorted by key."""

import bisect
import contextlib
from collections.abc import Iterator

from raftctl import golang
from raftctl.failure import Failure
from raftctl.ranges import Range, read
from raftctl.revert.plan import Selection
from raftkv import errors
from raftkv.backup.snapshot import EtcdFile, OfflineError
from raftkv.client import Client
from raftkv.client.rpcs import RANGE
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.protocol.prefix import prefix_end
from raftkv.system.progress_bars import ProgressBars

_PROGRESS_RECORDS = 1000


def current_revision(client: Client, selection: Selection) -> int:
    """Return the revision of the cluster.

    Raises:
        ClientError: the cluster cannot be reached, or the user may not read the first key.
    """
    return _probe(client, selection, 0).header.revision


def _probe(client: Client, selection: Selection, revision: int) -> RangeResponse:
    return client.call(RANGE, RangeRequest(key=_first(selection), revision=revision, count_only=True))


def _first(selection: Selection) -> bytes:
    return selection.key or (b"\0" if selection.prefix else b"")


class Fetched:
    """The selected keys at one revision. They can be iterated repeatedly."""

    def __init__(self, found: Range, selection: Selection, revision: int) -> None:
        self._pages = found.pages
        self._selection = selection
        self.revision = revision or found.summary.header.revision
        self.count = found.summary.count
        """Number of keys, including those that the globs leave out."""

    def __iter__(self) -> Iterator[KeyValue]:
        return (kv for page in self._pages for kv in page.kvs if self._selection.contains(kv.key))


@contextlib.contextmanager
def from_cluster(
    client: Client,
    selection: Selection,
    revision: int,
    bars: ProgressBars,
    *,
    remedy: str = "use --from with an archive or a snapshot file",
) -> Iterator[Fetched]:
    """Fetch keys from the cluster, and keep them until the block ends.

    Args:
        client: client of the cluster.
        selection: the keys to read.
        revision: revision to read at; 0: the current one.
        bars: shows the progress.
        remedy: what to do if the revision is compacted.

    Raises:
        Failure: the revision is compacted or in the future.
        ClientError: a request failed.
    """
    end = prefix_end(selection.key) if selection.prefix else b""
    request = RangeRequest(key=_first(selection), range_end=end, revision=revision)
    show = bars.counter(f"reading revision {revision}" if revision else "reading the current keys")
    with contextlib.ExitStack() as stack:
        try:
            found = stack.enter_context(read(request, show))
        except errors.FutureRev as error:
            newest = current_revision(client, selection)
            raise Failure(f"--rev {revision} is in the future: the cluster is at revision {newest}") from error
        except errors.Compacted as error:
            oldest = _oldest_revision(client, selection)
            raise Failure(f"revision {revision} is compacted, and the oldest one left is {oldest}: {remedy}") from error
        yield Fetched(found, selection, revision)


def _oldest_revision(client: Client, selection: Selection) -> int:
    def is_readable(revision: int) -> bool:
        try:
            _probe(client, selection, revision)
        except errors.Compacted:
            return False
        return True

    # Find the compacted revision by bisection: Range does not report it, and HashKV would read the whole store.
    return bisect.bisect_left(range(current_revision(client, selection)), True, lo=1, key=is_readable)


def from_file(path: str, selection: Selection, revision: int | None, bars: ProgressBars) -> tuple[list[KeyValue], int]:
    """Return the keys at a revision of a snapshot, and that revision. Other keys and versions are not kept in memory.

    Args:
        path: snapshot file in etcd's format.
        selection: the keys to read.
        revision: revision to read at; None: the newest.
        bars: shows the progress.

    Raises:
        Failure: the file cannot be read, is damaged, or does not contain the revision.
    """
    checking, reading = bars.counter("checking", golang.humanize), bars.counter("reading", golang.humanize)
    found: dict[bytes, KeyValue] = {}
    try:
        with EtcdFile(path, progress=checking) as file:
            oldest = newest = max(file.compacted_revision, 1)
            done = 0
            for number, (main, _, deleted, kv) in enumerate(file.records()):
                newest = max(newest, main)
                done += len(kv.key) + len(kv.value)
                if number % _PROGRESS_RECORDS == 0:
                    reading(done, file.size_bytes)
                # A restore with --bump-revision leaves a record without a key.
                if (revision is not None and main > revision) or not kv.key or not selection.contains(kv.key):
                    continue
                if deleted:
                    found.pop(kv.key, None)
                else:
                    found[kv.key] = kv
    except OfflineError as error:
        raise Failure(str(error)) from error
    revision = newest if revision is None else revision
    if not oldest <= revision <= newest:
        nearest = min(max(revision, oldest), newest)
        raise Failure(
            f"{path} has revisions {oldest} to {newest}, but not {revision}: use --rev {nearest}, or another backup"
        )
    return [found[key] for key in sorted(found)], revision
