"""Reads the selected keys from a cluster or a snapshot file, sorted by key."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from itertools import chain
from typing import NamedTuple

from raftctl.failure import Failure
from raftctl.reading.ranges import Range, read
from raftctl.session import session
from raftkv import errors
from raftkv.client.errors import WatchCompacted
from raftkv.client.rpcs import RANGE
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.protocol.prefix import prefix_end
from raftkv.system.progress_bars import ProgressBars
lazy from raftkv.client import Client


class Selection(NamedTuple):
    """One key, or all with a prefix. With globs, the whole key must also match one of them."""

    key: bytes
    prefix: bool = False
    globs: Sequence[bytes] = ()

    def contains(self, key: bytes) -> bool:
        """Return whether a key is selected.

        >>> [Selection(b"a/", True, [b"*/x"]).contains(key) for key in (b"a/b/c/x", b"a/xy", b"b/x")]
        [True, False, False]
        """
        in_range = key.startswith(self.key) if self.prefix else key == self.key
        return in_range and (not self.globs or any(fnmatchcase(key, glob) for glob in self.globs))

    def among(self, kvs: Iterable[KeyValue]) -> Iterable[KeyValue]:
        """Return those keys of the selected range that match the globs."""
        return (kv for kv in kvs if self.contains(kv.key)) if self.globs else kvs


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


def _request(selection: Selection, revision: int) -> RangeRequest:
    end = prefix_end(selection.key) if selection.prefix else b""
    return RangeRequest(key=_first(selection), range_end=end, revision=revision)


class Fetched:
    """The selected keys at one revision. They can be iterated repeatedly."""

    def __init__(self, found: Range, selection: Selection, revision: int) -> None:
        self.pages = found.pages
        """The whole range, including the keys that the globs leave out."""
        self._selection = selection
        self.revision = revision or found.summary.header.revision
        self.count = found.summary.count
        """Number of keys, including those that the globs leave out."""

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self._selection.among(chain.from_iterable(page.kvs for page in self.pages)))


@contextlib.contextmanager
def from_cluster(
    selection: Selection,
    revision: int,
    bars: ProgressBars,
    *,
    remedy: str = "use --from with an archive or a snapshot file",
) -> Iterator[Fetched]:
    """Fetch keys from the cluster, and keep them until the block ends.

    Args:
        selection: the keys to read.
        revision: revision to read at; 0: the current one.
        remedy: what to do if the revision is compacted.

    Raises:
        Failure: the revision is compacted or in the future.
        ClientError: a request failed.
    """
    show = bars.counter(f"reading revision {revision}" if revision else "reading the current keys")
    with contextlib.ExitStack() as stack:
        try:
            found = stack.enter_context(read(_request(selection, revision), show))
        except errors.FutureRev as error:
            newest = current_revision(stack.enter_context(session().client()), selection)
            raise Failure(f"--rev {revision} is in the future: the cluster is at revision {newest}") from error
        except errors.Compacted as error:
            if revision >= (oldest := _oldest_revision(stack.enter_context(session().client()), selection)):
                raise Failure(f"a restore or a forced start has skipped revision {revision}: {remedy}") from error
            raise Failure(f"revision {revision} is compacted, and the oldest one left is {oldest}: {remedy}") from error
        yield Fetched(found, selection, revision)


def _oldest_revision(client: Client, selection: Selection) -> int:
    """Return the oldest revision that can be read. Range does not report it, but a watch that starts too early does."""
    try:
        _probe(client, selection, 1)
    except errors.Compacted:
        try:
            with client.watch(_first(selection), start_revision=1) as watch:
                watch.next_batch()
        except WatchCompacted as error:
            return error.compact_revision
    return 1


def from_file(read: Callable[[RangeRequest], Range], selection: Selection, revision: int) -> Fetched:
    """Return the keys at a revision of a file, through its `Snapshot.read`; 0: at its newest revision."""
    return Fetched(read(_request(selection, revision)), selection, revision)
