"""The handle of a watch, from which a program reads events. `watch_stream` fills its buffer."""

import copy
import itertools
import weakref
from collections.abc import Callable, Sequence
from typing import Self

from raftkv.client._async.runtime import current_owner
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch_stream import Subscription
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.scope import Scope
from raftkv.client._results import Batch, Event, Header
from raftkv.client.errors import ClientError, Closed, DecodeError, Unavailable
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.status import Code

_NO_EVENT = "the watch had no event"


class AsyncWatch[V]:
    """The changes of some keys: in order and each exactly once, even if connections break or members fail.

    Iterate over it, or call `next`. A wait that times out or is cancelled loses nothing. Only one task at a time
    may read. The watch ends with `close`, at the end of an `async with` block, or when its last reference is gone.
    """

    def __init__(self, session: AsyncSession, scope: Scope[V], request: rpc_pb2.WatchCreateRequest) -> None:
        """Begin to create the watch. Without a `start_revision`, use `start`, which waits until it is active."""
        # Keep the session alive as long as the watch. Store the stream separately, because a fork replaces the
        # session's.
        self._session = session
        self._stream = session.watches
        self._scope = scope if request.range_end else scope.showing_recipes()
        self._watcher = Subscription(request)
        self._events: Sequence[kv_pb2.Event] = ()
        """The events of the response that `_header` belongs to."""
        self._unread = 0
        """Number of unread events at the end of `_events`."""
        self._with_previous = request.prev_kv
        self._closed = False
        self._header = rpc_pb2.ResponseHeader()
        self._revision = 0
        """Revision up to which that response has all events, including those that the scope hides."""
        self._reader: object = None
        """The task that waits in `next` or `next_batch`, or the watch itself during `_take_unread`."""
        self._cancel = weakref.finalize(self, self._stream.remove, self._watcher)
        self._cancel.atexit = False
        self._stream.add(self._watcher)

    @classmethod
    async def start(
        cls, session: AsyncSession, scope: Scope[V], request: rpc_pb2.WatchCreateRequest, timeout: float | None
    ) -> Self:
        """Return a watch once a server has created it. Programs use `AsyncClient.watch`, which lists the errors.

        Args:
            session: the state of the client.
            scope: the prefix and the codec of the events.
            request: the keys to watch, and the options.
            timeout: the time limit in seconds; None: that of the client.
        """
        deadline = Deadline(session.timeout if timeout is None else timeout)
        await session.connections.connect(timeout)
        watch = cls(session, scope, request)
        stream, watcher = watch._stream, watch._watcher
        try:
            await watcher.changed.wait_for(lambda: watcher.created or watch._has_ended(), deadline.at)
            if not watcher.created:
                stream.connections.check()
                late = Unavailable(Code.DEADLINE_EXCEEDED, "no member created the watch in time")
                raise watcher.error or copy.copy(stream.problem) or late
        except BaseException:
            watch._cancel()
            raise
        return watch

    async def __aenter__(self) -> Self:
        self._check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        # Raise if the watch is closed. A loop over it would otherwise end at once, as if nothing had changed.
        self._check()
        return self

    async def __anext__(self) -> Event[V]:
        """Wait for the next event, as `next` does. The iteration ends without an error only after `close`."""
        try:
            return self._take_unread() or await self.next()
        except Closed:
            if not self._closed:
                raise
            raise StopAsyncIteration from None

    @property
    def problem(self) -> ClientError | None:
        """Why events are delayed, while the client searches for a member that works; otherwise None."""
        return copy.copy(self._stream.delay)

    @property
    def creations(self) -> int:
        """Number of times that a server has created the watch. It increases whenever the watch is resumed."""
        return self._watcher.creations

    async def next(self, timeout: float | None = None) -> Event[V]:
        """Return the next event. Wait up to `timeout` seconds for it; None: no limit.

        Raises:
            TimeoutError: there was no event in time. The watch goes on.
            DecodeError: the codec does not accept the value. The watch goes on after this event.
            WatchCompacted: the next revision to deliver was compacted.
            Refused: the watch is no longer permitted, or no member has room for it.
            Closed: the watch or its client was closed.
            RuntimeError: another task is waiting for an event of this watch.

        Example:
            async with client.watch("colour") as changes:
                await client.put("colour", "red")
                event = await changes.next(timeout=60)
                print(event.value)  # b'red'
        """
        deadline = Deadline(timeout)
        return self._take_unread() or await self._read(self._take_event, deadline, progress=False)

    async def next_batch(self, timeout: float | None = None) -> Batch[V]:
        """Return the events of the next whole revisions, or a report of progress.

        The timeout and the errors are those of `next`. After a `DecodeError`, the events of the batch are still unread.

        Example:
            async with client.watch(prefix="fruit/") as changes:
                await client.txn(then=[Put("fruit/pear", "ripe"), Put("fruit/plum", "green")])
                batch = await changes.next_batch()
                print([event.key for event in batch.events])  # ['fruit/pear', 'fruit/plum']
        """
        return await self._read(self._take_batch, Deadline(timeout), progress=True)

    async def next_response(self, timeout: float | None = None) -> rpc_pb2.WatchResponse:
        """Return what `next_batch` would, as etcd's message with the stored keys and values. raftctl prints those.

        The watch must have only one reader, which uses neither `next` nor `next_batch`.
        """
        if not await self.wait(timeout):
            raise Deadline(timeout).error(_NO_EVENT)
        response, _ = self._watcher.buffer.popleft()
        return response

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait up to `timeout` seconds until `next_batch` would not have to wait. Return whether that is the case.

        Raises:
            WatchCompacted, Refused, Closed: as `next`.

        Example:
            async with client.watch("colour") as changes:
                print(await changes.wait(timeout=0.1))  # False
                await client.put("colour", "red")
                print(await changes.wait(timeout=60))  # True
        """
        watcher, deadline = self._watcher, Deadline(timeout)
        if not self._unread and not watcher.buffer:
            self._check()
            if watcher.paused:
                self._stream.resume(watcher)
            if not await watcher.changed.wait_for(lambda: watcher.buffer or self._has_ended(), deadline.at):
                return False
        self._check()
        if watcher.error is not None and not self._unread and not watcher.buffer:
            raise watcher.error
        return True

    def request_progress(self) -> None:
        """Ask for a report of progress, which `next_batch` returns after all events up to the report's revision.

        The report may answer an earlier request on the same stream. Ask again if its revision is too old. With
        etcd before 3.4.31 or 3.5.13, whose reports can overtake events, the revision advances only with events.

        etcd RPC: `Watch.Watch`.

        Example:
            async with client.watch("colour") as changes:
                revision = await client.put("size", "large")
                while not await changes.wait(timeout=0.1):
                    changes.request_progress()
                batch = await changes.next_batch()
                print(len(batch.events), batch.revision == revision)  # 0 True
        """
        self._stream.request_progress(self._watcher)

    async def close(self) -> None:
        """End the watch. This also ends the wait of another task.

        Example:
            changes = await client.watch("colour")
            await changes.close()
        """
        self._closed = True
        self._cancel()
        self._watcher.changed.notify()

    def _has_ended(self) -> bool:
        return bool(self._watcher.error or self._stream.connections.ended) or self._closed

    async def _read[T](self, take: Callable[[], T], deadline: Deadline, *, progress: bool) -> T:
        """Wait for unread events, or with `progress` for any response, and return the result of `take`.

        A signal handler can raise an exception after any call. So events are removed last, and without a call.
        """
        # Check this first: in a forked child, `_reader` may name a thread that exists only in the parent.
        self._check()
        reader = current_owner()
        if self._reader not in (None, reader):
            raise RuntimeError("another task is reading this watch: give each reader a watch of its own")
        try:
            self._reader = reader
            while not self._unread:
                if not await self.wait(deadline.remaining):
                    raise deadline.error(_NO_EVENT)
                response, _ = self._watcher.buffer[0]
                events: Sequence[kv_pb2.Event] = response.events
                self._revision = events[-1].kv.mod_revision if events else response.header.revision
                if self._scope.hides_recipes:
                    events = [one for one in events if not self._scope.hides_event(one)]
                self._header, self._events, self._unread = response.header, events, len(events)
                del self._watcher.buffer[0]
                if progress:
                    break
            return take()
        finally:
            self._reader = None

    def _take_unread(self) -> Event[V] | None:
        """Return the next event of the current response; None: use `_read`, whose checks cost more than an event."""
        if not self._unread or self._stream.connections.known_end or self._closed or self._reader is not None:
            return None
        try:
            self._reader = self
            return self._take_event()
        finally:
            self._reader = None

    def _take_event(self) -> Event[V]:
        try:
            event = self._scope.event(self._events[-self._unread], self._with_previous)
        except DecodeError:
            self._unread -= 1
            raise
        self._unread -= 1
        return event

    def _take_batch(self) -> Batch[V]:
        unread = itertools.islice(self._events, len(self._events) - self._unread, None)
        events = [self._scope.event(event, self._with_previous) for event in unread]
        batch = Batch(events, self._revision, Header.of(self._header))
        self._events, self._unread = (), 0
        return batch

    def _check(self) -> None:
        if self._closed:
            raise Closed("the watch is closed")
        self._stream.connections.check()
