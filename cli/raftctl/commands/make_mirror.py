"""make-mirror: copy and follow the keys of one cluster in another.

The position of a mirror is the next revision of the source that the destination lacks. It advances after all changes of
a revision have been written. A write whose outcome is unknown is repeated: writes set keys to fixed values, and nothing
else writes these keys, so repeating one has no further effect.
"""

import contextlib
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import count, groupby
from typing import NamedTuple

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import INT, UINT, Command, switch
from raftctl.golang import raw
from raftctl.reading.ranges import Call, Range, fetch, for_pages
from raftctl.session import session
from raftctl.signals import unwinding_on_signals
from raftctl.startup import when_ready
from raftctl.transfer.mirror_leases import ROUND_SECONDS, MirrorLeases
from raftkv.client import Client, ClientError, Watch
from raftkv.client.errors import concerns_member
from raftkv.client.rpcs import RANGE, TXN
from raftkv.errors import LeaseNotFound, PermissionDenied
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.prefix import prefix_end
from raftkv.protocol.status import Code
from raftkv.system.progress_bars import progress_bars
from raftkv.system.stdio import StreamError

REPORT_SECONDS = 30.0
BATCH_BYTES = 1 << 20
"""Maximum size of a transaction, except for a single larger key or revision."""
BEHIND_REVISIONS = 64
"""Span of one response of the watch from which a transaction takes several revisions, unless they share a key."""
PAUSE_SECONDS = 0.5
_PROGRESS_ROUNDS = 20
"""Number of idle rounds between two requests for progress."""
_TRANSIENT = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED, Code.INTERNAL})
"""Codes of errors after which a request is repeated."""
_OMITTED_LEASES = (
    "Warning: some keys are copied without their leases, and will not expire once the mirror stops; "
    "let --dest-user write all keys of these leases"
)


@click.command("make-mirror", cls=Command, arguments="DESTINATION")
@click.option("--prefix", default="", metavar="TEXT", help="Copy only keys with this prefix.")
@click.option("--dest-prefix", default="", metavar="TEXT", help="Prefix at the destination instead of --prefix.")
@switch("--no-dest-prefix", help="Remove the prefix at the destination.")
@click.option("--rev", type=INT, default=0, help="Resume with the changes of this revision; 0: copy all keys.")
@click.option("--max-txn-ops", type=UINT, default=128, show_default=True, help="Maximum operations per transaction.")
@click.option("--dest-user", metavar="NAME[:PASSWORD]", help="User at the destination.")
@click.option("--dest-password", metavar="TEXT", help="Password of --dest-user.")
@switch(
    "--dest-insecure-transport",
    default=None,
    help="Use http:// if DESTINATION has no scheme; false: https://.  [default: true]",
)
@click.option("--dest-credentials", metavar="DIR", help="Folder from `raftctl cluster` for the destination.")
@click.option("--dest-cacert", metavar="FILE", help="CA bundle (PEM) used to verify the destination.")
@click.option("--dest-cert", metavar="FILE", help="Client certificate (PEM); requires --dest-key.")
@click.option("--dest-key", metavar="FILE", help="Private key (PEM, not encrypted) of --dest-cert.")
def make_mirror(
    destination: str,
    *,
    prefix: str,
    dest_prefix: str,
    no_dest_prefix: bool,
    rev: int,
    max_txn_ops: int,
    **dest: str | bool | None,
) -> None:
    """Copy the keys of a cluster to DESTINATION, and follow its changes.

    DESTINATION is one or more endpoints, separated by commas. Both clusters can be raftkv or etcd, and the source can
    be kine. After a lost connection the mirror resumes where it was. Every 30 s it prints the number of changes
    written, and when it exits it prints the --rev with which to resume. Keys that exist only at the destination are
    kept. TLS with DESTINATION depends only on the --dest-… flags.

    Leases keep their IDs and TTLs, and are renewed while they live at the source. Revisions change, and with them the
    order of locks and their fencing tokens: stop all contenders at the source before any starts at DESTINATION.

    \b
    Examples:
      raftctl --endpoints localhost:2379 make-mirror localhost:22379
      raftctl make-mirror --prefix /registry/ --dest-prefix /backup/ 10.0.0.1:2379,10.0.0.2:2379
      raftctl make-mirror --dest-cacert ca.pem 10.0.0.1:2379
    """
    if dest_prefix and no_dest_prefix:
        raise Failure("--dest-prefix and --no-dest-prefix cannot be used together", BAD_ARGUMENTS)
    target = b"" if no_dest_prefix else raw(dest_prefix or prefix)
    flags = {
        name.removeprefix("dest_").replace("_", "-"): str(value) for name, value in dest.items() if value is not None
    }
    other = session().other("dest-", flags | {"endpoints": destination})
    with session().client() as source, other.client() as sink:
        when_ready(lambda: sink.get(target or b"\0", serializable=True))
        when_ready(lambda: source.get(raw(prefix) or b"\0"))
        with session().connections() as connections, for_pages(connections) as limited:
            _run(Mirror(source, sink, raw(prefix), target, max(1, max_txn_ops), partial(limited.call, RANGE)), rev)


@unwinding_on_signals()
def _run(mirror: Mirror, rev: int) -> None:
    ended = threading.Event()
    try:
        with progress_bars(transient=True) as bars:
            # Omit the periodic reports if they would garble the progress bar, which shows the same number.
            if not (bars.visible and sys.stdout.isatty()):
                threading.Thread(target=_report, args=(mirror, ended), daemon=True).start()
            mirror.run(rev, lambda position: bars.show("mirroring", detail=position))
    finally:
        ended.set()
        mirror.print_position()


def _report(mirror: Mirror, ended: threading.Event) -> None:
    # If stdout cannot be written, stop reporting but keep mirroring.
    with contextlib.suppress(StreamError):
        while not ended.wait(REPORT_SECONDS):
            print(mirror.changes)


class _Change(NamedTuple):
    """A put at the source, or a deletion if `value` is None."""

    key: bytes
    value: bytes | None
    lease: int


def _batches(events: Sequence[kv_pb2.Event], max_ops: int, *, join: bool) -> Iterator[tuple[int, list[_Change]]]:
    """Yield the changes of one revision, or with `join` of as many as fit a transaction, and the last revision."""
    batch: dict[bytes, _Change] = {}
    last = size = 0
    for revision, group in groupby(events, key=lambda event: event.kv.mod_revision):
        # Keep only the last change of each key: a revision can delete a key and put it again, but a transaction may
        # change each key only once.
        changes = {change.key: change for change in map(_change, group)}
        cost = sum(len(key) + len(value or b"") for key, value, _ in changes.values())
        is_full = len(batch) + len(changes) > max_ops or size + cost > BATCH_BYTES
        if batch and (not join or is_full or not batch.keys().isdisjoint(changes)):
            yield last, list(batch.values())
            batch, size = {}, 0
        batch |= changes
        last, size = revision, size + cost
    if batch:
        yield last, list(batch.values())


def _change(event: kv_pb2.Event) -> _Change:
    kv = event.kv
    return _Change(kv.key, kv.value, kv.lease) if event.type == kv_pb2.Event.PUT else _Change(kv.key, None, 0)


class Mirror:
    """Copies the keys with a prefix from one cluster to another, and then follows their changes.

    Args:
        source: client of the cluster to read.
        sink: client of the destination.
        prefix: prefix of the keys to copy; empty: all keys.
        target: replaces `prefix` in the keys at the destination.
        max_ops: maximum number of operations in one transaction.
        page: reads a page of the source, and refuses a large one; None: `source` does, without a limit.
    """

    def __init__(
        self, source: Client, sink: Client, prefix: bytes, target: bytes, max_ops: int, page: Call | None = None
    ) -> None:
        self._source = source
        self._whole: Call = lambda request: source.call(RANGE, request)
        self._page = page or self._whole
        self._sink = sink
        self._prefix = prefix
        self._target = target
        self._max_ops = max_ops
        self._all_keys = rpc_pb2.RangeRequest(key=prefix or b"\0", range_end=prefix_end(prefix))
        self._leases = MirrorLeases(source, sink, copy_all=not prefix)
        self._next_revision = 0
        self._may_join = True
        self._has_omitted_leases = False
        self.changes = 0
        """Number of puts and deletions written."""

    def run(self, revision: int, show: Callable[[str], None]) -> None:
        """Copy all keys (`revision` 0) or start with the changes of a revision, then follow all changes.

        `show` receives a description of the position after each page and each response of the watch.

        Raises:
            ClientError: a cluster refuses a request, or cannot be reached at the start.
        """
        self._next_revision = max(revision, 0)
        with contextlib.ExitStack() as stack:
            stack.callback(self._leases.close)
            if revision > 0:
                watch = self._watch(stack, revision)
                self._restore()
            else:
                watch = self._copy(stack, show)
            show(self._position())
            for number in count():
                self._keep_leases()
                if not watch.wait(ROUND_SECONDS):
                    if number % _PROGRESS_ROUNDS == 0:
                        watch.request_progress()
                    continue
                response = watch.next_response()
                if response.events:
                    self._apply(response.events)
                else:
                    self._next_revision = response.header.revision + 1
                show(self._position())

    def _keep_leases(self) -> None:
        _retry(self._leases.renew)
        if lost := set(self._leases.lost):
            self._leases.lost -= lost
            print(f"Warning: {len(lost)} of the leases ended only at the destination; copying again", file=sys.stderr)
            self._restore(lost)

    def _watch(self, stack: contextlib.ExitStack, revision: int) -> Watch[bytes]:
        # Progress notifications advance the position of a mirror whose keys do not change. Otherwise a compaction
        # would overtake it, and it could not resume. `run` also requests them, because periodic ones are rare.
        keys = self._all_keys
        watch = self._source.watch(keys.key, keys.range_end, start_revision=revision, progress_notify=True)
        return stack.enter_context(watch)

    def _apply(self, events: Sequence[kv_pb2.Event]) -> None:
        """Write the changes of a response, and advance the position. A mirror that is far behind joins revisions."""
        join = self._may_join and events[-1].kv.mod_revision - events[0].kv.mod_revision >= BEHIND_REVISIONS
        try:
            for revision, changes in _batches(events, self._max_ops, join=join):
                self._follow(changes)
                self._next_revision = revision + 1
        except ClientError:
            if not join:
                raise
            # The limits of the destination may suffice only for single revisions. Any other error recurs.
            self._may_join = False
            self._apply([event for event in events if event.kv.mod_revision >= self._next_revision])

    def _follow(self, changes: list[_Change]) -> None:
        for start in range(0, len(changes), self._max_ops):
            # Restore lost keys first: whoever sees this change at the destination may stop the mirror.
            self._keep_leases()
            self._write(changes[start : start + self._max_ops])

    def _position(self) -> str:
        reached = f", up to revision {self._next_revision - 1}" if self._next_revision else ""
        return f"{self.changes} changes{reached}"

    def print_position(self) -> None:
        """Print to stderr the revision from which to resume."""
        if self._next_revision:
            print(f"{self.changes} changes mirrored; resume with --rev {self._next_revision}", file=sys.stderr)

    def _copy(self, stack: contextlib.ExitStack, show: Callable[[str], None]) -> Watch[bytes]:
        """Copy all keys as of one revision, and return the watch of the later changes, which `stack` closes."""
        with self._fetch(retries_first=False) as found:
            following = found.summary.header.revision + 1
            # Open the watch first, because the source may compact this revision while the keys are being written.
            watch = self._watch(stack, following)
            for page in found.pages:
                self._put(page.kvs)
                show(self._position())
        self._next_revision = following
        return watch

    def _restore(self, leases: set[int] | None = None) -> None:
        """Write the keys of these leases again, which may have expired at the destination; None: of all leases."""
        with self._fetch(retries_first=True) as found:
            for page in found.pages:
                # Later changes arrive through the watch, in their order.
                leased = (kv for kv in page.kvs if kv.lease and kv.mod_revision < self._next_revision)
                self._put(kv for kv in leased if leases is None or kv.lease in leases)

    def _fetch(self, *, retries_first: bool) -> contextlib.AbstractContextManager[Range]:
        """Fetch all keys. Retry while the source is unavailable; for the first page, only with `retries_first`."""

        def send(call: Call, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
            # Only the first page has no revision.
            if request.revision:
                _retry(self._leases.renew)
            return _retry(lambda: call(request)) if request.revision or retries_first else call(request)

        return fetch(partial(send, self._whole), self._all_keys, page=partial(send, self._page))

    def _put(self, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        # kine lists compact_rev_key twice, and a transaction may change each key only once.
        changes: dict[bytes, _Change] = {}
        size = 0
        for kv in kvs:
            cost = len(kv.key) + len(kv.value)
            if changes and (len(changes) == self._max_ops or size + cost > BATCH_BYTES):
                self._write(changes.values())
                changes, size = {}, 0
            changes[kv.key] = _Change(kv.key, kv.value, kv.lease)
            size += cost
        if changes:
            self._write(changes.values())

    def _write(self, changes: Collection[_Change]) -> None:
        _retry(self._leases.renew)
        _retry(lambda: self._commit(changes))
        self.changes += len(changes)

    def _commit(self, changes: Collection[_Change]) -> None:
        leases = {change.lease for change in changes if change.lease}
        while True:
            copies = self._leases.provide(leases)
            try:
                self._sink.call(TXN, self._transaction(changes, copies))
            except LeaseNotFound:
                self._leases.check(leases)
            except PermissionDenied:
                denied = {change.lease for change in changes if not self._may_write(change, copies)}
                if not denied & leases:
                    raise
                leases -= denied
            else:
                break
        if not self._has_omitted_leases and any(change.lease and change.lease not in leases for change in changes):
            self._has_omitted_leases = True
            print(_OMITTED_LEASES, file=sys.stderr)

    def _may_write(self, change: _Change, copies: dict[int, int]) -> bool:
        try:
            # Permissions are checked even for the branch that does not run.
            self._sink.call(TXN, rpc_pb2.TxnRequest(failure=self._transaction([change], copies).success))
        except PermissionDenied:
            return False
        return True

    def _transaction(self, changes: Iterable[_Change], copies: dict[int, int]) -> rpc_pb2.TxnRequest:
        """Return the request that makes changes at the destination, where `copies` replace their leases."""
        request = rpc_pb2.TxnRequest()
        add, skipped = request.success.add, len(self._prefix)
        for key, value, lease in changes:
            if value is None:
                add().request_delete_range.key = self._target + key[skipped:]
            else:
                put = add().request_put
                put.key, put.value, put.lease = self._target + key[skipped:], value, copies.get(lease, 0)
        return request


def _retry[T](operation: Callable[[], T]) -> T:
    """Repeat an operation until both clusters respond to it."""
    while True:
        try:
            return operation()
        except ClientError as error:
            if error.code not in _TRANSIENT and not concerns_member(error):
                raise
        time.sleep(PAUSE_SECONDS)
