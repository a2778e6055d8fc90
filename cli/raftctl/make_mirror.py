"""make-mirror: copy and follow the keys of one cluster in another.

The position of a mirror is the next revision of the source that the destination lacks. It advances after all changes of
a revision have been written. A write whose outcome is unknown is repeated: writes set keys to fixed values, and nothing
else writes these keys, so repeating one has no further effect.
"""

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import INT, UINT, Command, switch
from raftctl.golang import raw
from raftctl.ranges import fetch
from raftctl.session import session
from raftctl.startup import when_ready
from raftkv.client import Client, ClientError, Delete, Event, Put, Unavailable, Watch
from raftkv.client.rpcs import RANGE
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.prefix import prefix_end
from raftkv.protocol.status import Code
from raftkv.system import signals
from raftkv.system.progress_bars import progress_bars
from raftkv.system.stdio import StreamError

REPORT_SECONDS = 30.0
BATCH_BYTES = 1 << 20
"""Maximum size of a transaction of the initial copy, except for a single larger key."""
PAUSE_SECONDS = 0.5
_TRANSIENT = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED, Code.INTERNAL})
"""Codes of errors after which a write is repeated."""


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

    DESTINATION is one or more endpoints, separated by commas. Both clusters can be raftkv or etcd. After a lost
    connection the mirror resumes where it was. Every 30 s it prints the number of changes written, and when it exits
    it prints the --rev with which to resume. Leases are not copied, and keys that exist only at the destination are
    kept. TLS with DESTINATION depends only on the --dest-… flags.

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
        _run(Mirror(source, sink, raw(prefix), target, max(1, max_txn_ops)), rev)


def _run(mirror: "Mirror", rev: int) -> None:
    for number in signals.termination_signals():
        signal.signal(number, signal.default_int_handler)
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


def _report(mirror: "Mirror", ended: threading.Event) -> None:
    # If stdout cannot be written, stop reporting but keep mirroring.
    with contextlib.suppress(StreamError):
        while not ended.wait(REPORT_SECONDS):
            print(mirror.changes)


class Mirror:
    """Copies the keys with a prefix from one cluster to another, and then follows their changes.

    Args:
        source: client of the cluster to read.
        sink: client of the destination.
        prefix: prefix of the keys to copy; empty: all keys.
        target: replaces `prefix` in the keys at the destination.
        max_ops: maximum number of operations in one transaction.
    """

    def __init__(self, source: Client, sink: Client, prefix: bytes, target: bytes, max_ops: int) -> None:
        self._source = source
        self._sink = sink
        self._prefix = prefix
        self._target = target
        self._max_ops = max_ops
        self._first = prefix or b"\0"
        self._end = prefix_end(prefix)
        self._next_revision = 0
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
            watch = self._watch(stack, revision) if revision > 0 else self._copy(stack, show)
            show(self._position())
            while True:
                batch = watch.next_batch()
                for revision, events in groupby(batch.events, key=lambda event: event.revision):
                    self._follow(events)
                    self._next_revision = revision + 1
                self._next_revision = batch.revision + 1
                show(self._position())

    def _watch(self, stack: contextlib.ExitStack, revision: int) -> Watch[bytes]:
        # Progress notifications advance the position of a mirror whose keys do not change. Otherwise a compaction
        # would overtake it, and it could not resume.
        watch = self._source.watch(self._first, self._end, start_revision=revision, progress_notify=True)
        return stack.enter_context(watch)

    def _follow(self, events: Iterable[Event[bytes]]) -> None:
        """Write the changes of one revision."""
        # Keep only the last change of each key: a revision can delete a key and put it again, but a transaction may
        # change each key only once.
        last = {raw(event.key): event.value for event in events}
        ops = [self._op(key, value) for key, value in last.items()]
        for start in range(0, len(ops), self._max_ops):
            self._write(ops[start : start + self._max_ops])

    def _position(self) -> str:
        reached = f", up to revision {self._next_revision - 1}" if self._next_revision else ""
        return f"{self.changes} changes{reached}"

    def print_position(self) -> None:
        """Print to stderr the revision from which to resume."""
        if self._next_revision:
            print(f"{self.changes} changes mirrored; resume with --rev {self._next_revision}", file=sys.stderr)

    def _copy(self, stack: contextlib.ExitStack, show: Callable[[str], None]) -> Watch[bytes]:
        """Copy all keys as of one revision, and return the watch of the later changes, which `stack` closes."""
        with fetch(self._range, rpc_pb2.RangeRequest(key=self._first, range_end=self._end)) as found:
            following = found.summary.header.revision + 1
            # Open the watch first, because the source may compact this revision while the keys are being written.
            watch = self._watch(stack, following)
            for page in found.pages:
                self._put(page.kvs)
                show(self._position())
        self._next_revision = following
        return watch

    def _range(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        """Fetch a page. Retry while the source is unavailable, except for the first page, whose revision is 0."""
        while True:
            try:
                return self._source.call(RANGE, request)
            except Unavailable:
                if not request.revision:
                    raise
            time.sleep(PAUSE_SECONDS)

    def _put(self, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        ops: list[Put[bytes] | Delete] = []
        size = 0
        for kv in kvs:
            cost = len(kv.key) + len(kv.value)
            if ops and (len(ops) == self._max_ops or size + cost > BATCH_BYTES):
                self._write(ops)
                ops, size = [], 0
            ops.append(self._op(kv.key, kv.value))
            size += cost
        self._write(ops)

    def _op(self, key: bytes, value: bytes | None) -> Put[bytes] | Delete:
        """Return the write at the destination for a key of the source; a `value` of None deletes it."""
        key = self._target + key[len(self._prefix) :]
        return Delete(key) if value is None else Put(key, value)

    def _write(self, ops: Sequence[Put[bytes] | Delete]) -> None:
        if not ops:
            return
        while True:
            try:
                self._sink.txn(then=ops)
                break
            except ClientError as error:
                if error.code not in _TRANSIENT:
                    raise
            time.sleep(PAUSE_SECONDS)
        self.changes += len(ops)
