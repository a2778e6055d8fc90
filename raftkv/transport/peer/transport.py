"""Raft messages between members: two gRPC streams per peer and direction, one for each of the `lanes`.

The urgent stream decides whether a peer is reachable. The bulk stream follows it to the same URL and ends with it, but
is replaced alone if it fails alone.

A failed attempt to connect empties the bulk lane, including forwarded writes, unless the peer has opened its own stream
meanwhile. A loss is reported to `on_unreachable` once, and again only after messages have flowed. If messages from the
peer arrive during the outage, the report is repeated when the peer's stream ends or ours reconnects.

A client that writes again as soon as it has a response causes two appends per write: one with the entry, and a silent
one (answered only if it is rejected) with the new commit index. The next entry carries that index as well, so during
such a series the silent append waits up to `COMMIT_DELAY_SECONDS` for it. It does not wait if the follower forwards
writes, and any other message to the follower ends the wait.

A peer counts as down when its urgent stream has ended and the attempt to open ours has failed. Any failure counts,
because a proxy accepts the connection to a dead process and then closes it. Its bulk stream is ended before the report,
so no message follows that.

Both sides name the cluster, the sender and the recipient; other callers are refused. Responses to a caller that is not
at its listed address travel on separate streams (`raftkv.transport.peer.addresses`).

A founder or a restored member opens its streams before it knows its history. It sends each new claim, and finally the
ID, on the open streams, because opening them again could lose proposals. Every batch is checked against the receiver's
current history.
"""

import asyncio
import contextlib
import logging
import math
import random
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from google.protobuf.message import DecodeError

from raftkv import errors
from raftkv.load.memory import MemoryBudget
from raftkv.pb import peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import AppendEntries, InstallSnapshot, Message, NodeId, Propose
from raftkv.system.backoff import Backoff
from raftkv.system.histogram import Histogram, doubling
from raftkv.system.log_limit import LogLimit
from raftkv.transport.grpc import Context, Requests
from raftkv.transport.grpc.timeouts import within
from raftkv.transport.peer import codec, rpcs
from raftkv.transport.peer.addresses import RESPONSES, AddressBook, Announcement
from raftkv.transport.peer.authentication import (
    ALONE,
    OTHER_CLUSTER_REMEDY,
    REFUSAL_LOG_SECONDS,
    REMOVED,
    STRANGER,
    STRANGER_REMEDY,
    PeerAuthenticator,
    announcement,
    announcement_metadata,
    claimed_history,
)
from raftkv.transport.peer.connection import ClientStream, Dialer, Metadata
from raftkv.transport.peer.happy_eyeballs import first_connected
from raftkv.transport.peer.histories import is_agreed, same_history
from raftkv.transport.peer.lanes import BULK_HEADER, Lane, is_bulk

logger = logging.getLogger(__name__)


BACKOFF_SECONDS = (0.05, 1.0)
LEAVE_SECONDS = 2.0
"""How long streams to and from a removed member stay open, so that it can learn of its removal."""
COMMIT_DELAY_SECONDS = 0.002
"""Maximum time for which a silent append waits to be replaced by the next append."""
FORWARDING_SECONDS = 1.0
"""Time after a forwarded write during which the follower is assumed to have clients that wait for commits."""
ACCEPTED_SECONDS = 1.0
"""Time without a refusal after which a retried stream is logged as connected. Peers do not confirm a stream."""


@dataclass(eq=False, repr=False, slots=True)
class _Caller:
    """The sender of an incoming stream."""

    member: NodeId
    announced: Announcement
    history: str
    bulk: bool


class PeerTransport:
    """The streams of one member to all others, and the receiving side of theirs."""

    def __init__(
        self,
        authenticator: PeerAuthenticator,
        *,
        on_messages: Callable[[*tuple[Message, ...]], None],
        on_unreachable: Callable[[NodeId], None],
        admit: Callable[[NodeId], Awaitable[None]],
        rng: random.Random,
        on_connected: Callable[[], None] = lambda: None,
        on_down: Callable[[NodeId], None] = lambda _: None,
        on_snapshot: Callable[[InstallSnapshot], None] = lambda _: None,
        is_removed: Callable[[NodeId], bool] = lambda _: False,
        on_removed: Callable[[], None] = lambda: None,
        dial: Dialer | None = None,
        memory: MemoryBudget,
    ) -> None:
        """Create a transport, which has no peers until `update`.

        Callbacks run in the event loop. Only `on_snapshot` is called from within `send`.

        Args:
            authenticator: identifies this member, and checks callers.
            on_messages: called with all messages that arrived together.
            on_unreachable: called when messages to a peer may have been lost.
            admit: awaited before the first message of a peer's stream is accepted. Its error ends the stream.
            rng: the source of jitter for the backoff between attempts to connect.
            on_connected: called when `is_connected` may have become true for a peer.
            on_down: called, perhaps repeatedly, while a peer is down.
            on_snapshot: called with each outgoing InstallSnapshot, which does not travel on these streams.
            is_removed: returns whether a member was removed. Its calls are then refused with that explanation.
            on_removed: called when a peer refuses this member because it was removed.
            dial: opens connections; by default, with the system's certificate authorities.
            memory: counts and limits the messages that wait for each peer.
        """
        self.authenticator = authenticator
        self._member_id = authenticator.member_id
        self.agreed_history = authenticator.history if is_agreed(authenticator.history) else None
        """This member's history ID, which no longer changes; None until the streams have been checked against it."""
        self._on_messages = on_messages
        self.on_unreachable = on_unreachable
        self.on_connected = on_connected
        self._on_down = on_down
        self._admit = admit
        self.rng = rng
        self._on_snapshot = on_snapshot
        self._is_removed = is_removed
        self.on_removed = on_removed
        self.dial = dial or Dialer()
        self.memory = memory
        self._leaving: dict[_Stream, asyncio.TimerHandle] = {}
        self._incoming: dict[asyncio.Task[None], _Caller] = {}
        """Open streams from other members. Cancelling the task ends the stream."""
        self._addresses = AddressBook({})
        self._own_urls: tuple[str, ...] = ()
        """The last known URLs of this member. A snapshot from before it was added does not list them."""
        self._streams: dict[NodeId, _Stream] = {}
        self._responses: dict[NodeId, _Stream] = {}
        """Streams to announced addresses. Each starts with its first response."""
        self._waiting: list[tuple[NodeId, Announcement]] = []
        """The senders of incoming streams that have not been admitted yet."""
        self._closing: set[asyncio.Task[None]] = set()
        self._started = False
        self._closed = False
        self.sent_bytes: Counter[NodeId] = Counter()
        self.received_bytes: Counter[NodeId] = Counter()
        self.failures: Counter[NodeId] = Counter()
        """Number of streams to each peer that could not be opened or were interrupted."""
        self.disconnections: Counter[NodeId] = Counter()
        """Number of streams to each peer that were interrupted."""
        self.malformed: Counter[NodeId] = Counter()
        """Number of streams from each peer that ended with malformed data."""
        self.round_trips: defaultdict[NodeId, Histogram] = defaultdict(lambda: Histogram(doubling(0.0001, 16)))
        """Duration of pings to each peer (seconds), in etcd's buckets."""

    def start(self) -> None:
        """Start connecting."""
        self._started = True
        for stream in self._streams.values():
            stream.start()

    def update(self, addresses: AddressBook) -> None:
        """Replace the list of peers. If the URLs of a peer have changed, its stream is opened again and its queue is
        lost. If this member's URLs have changed, all streams are opened again to announce them.

        Messages queued for a removed member are still sent for a short time.
        """
        if self._closed:
            return
        # Never connect to our own URLs. A member that has rejoined finds its former ID at its own URLs, until it has
        # applied the replacement.
        self._own_urls = addresses.own.urls or self._own_urls
        peers = {peer: urls for peer, urls in addresses.urls.items() if tuple(urls) != self._own_urls}
        moved = addresses.own.urls != self._addresses.own.urls
        self._addresses = addresses
        for peer in sorted(self._streams):
            if peer not in peers:
                stream = self._streams.pop(peer)
                timer = asyncio.get_running_loop().call_later(LEAVE_SECONDS, self._leave, stream)
                self._leaving[stream] = timer
            elif moved or self._streams[peer].urls != tuple(peers[peer]):
                self._retire(self._streams.pop(peer))
        for peer, urls in peers.items():
            if peer != self._member_id and peer not in self._streams:
                stream = self._streams[peer] = _Stream(self, peer, tuple(urls))
                if self._started:
                    stream.start()
        self._route_responses()

    def _route_responses(self) -> None:
        """Keep a stream to the announced address of each caller whose URLs are newer than those in our member list."""
        wanted = self._addresses.moved([(caller.member, caller.announced) for caller in self._incoming.values()])
        for peer in sorted(self._responses):
            if self._responses[peer].urls != wanted.get(peer):
                self._retire(self._responses.pop(peer))
        for peer, urls in wanted.items():
            if peer not in self._responses and not self._closed:
                logger.info("responding to member %x at %s until this member has caught up", peer, ",".join(urls))
                self._responses[peer] = _Stream(self, peer, urls)

    def _leave(self, stream: _Stream) -> None:
        del self._leaving[stream]
        self._retire(stream)
        for reader, caller in self._incoming.items():
            if (caller.member == stream.peer and self._is_removed(caller.member)) or self.authenticator.is_alone():
                reader.cancel()

    def _retire(self, stream: _Stream) -> None:
        # Send any delayed commit index: a leader that has removed itself has no later chance to announce that commit.
        stream.send_delayed()
        stream.reset()
        if stream.task is not None:
            self.cancel(stream.task)

    def cancel(self, task: asyncio.Task[None]) -> None:
        """Cancel the task of a stream, and let `close` wait for its end."""
        task.cancel()
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    def metadata(self, peer: NodeId) -> Metadata:
        """Return the metadata of a stream to a peer."""
        return self.authenticator.metadata(peer) + announcement_metadata(self._addresses.own)

    @property
    def connected(self) -> Mapping[NodeId, bool]:
        """Whether there is a stream to each peer."""
        return {peer: self.is_connected(peer) for peer in self._streams}

    @property
    def unsent_bytes(self) -> Mapping[NodeId, int]:
        """Size of the entries and forwarded writes that wait for the link to each peer."""
        return {peer: stream.unsent_bytes for peer, stream in self._streams.items()}

    def is_connected(self, peer: NodeId) -> bool:
        """Whether both lanes have a stream to the listed address of a peer."""
        stream = self._streams.get(peer)
        return stream is not None and stream.connected and not stream.to_stranger

    def url(self, peer: NodeId) -> str | None:
        """Return the URL that the stream to a peer is connected to or has tried last, or None for an unknown peer."""
        stream = self._streams.get(peer)
        return None if stream is None else stream.url

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages; those without a known address are dropped."""
        if self.agreed_history is None and is_agreed(self.authenticator.history):
            self._end_founding()
        streams: list[_Stream] = []
        for message in messages:
            stream = self._streams.get(message.to)
            if message.to in self._responses and isinstance(message, RESPONSES):
                stream = self._responses[message.to]
                stream.start()
            if type(message) is InstallSnapshot:
                self._on_snapshot(message)
            elif stream is not None and not stream.delay(message):
                stream.put(message)
                if stream not in streams:
                    streams.append(stream)
        for stream in streams:
            stream.flush()

    def _end_founding(self) -> None:
        """Send the history that this member has learned on all streams, and end those that come from strangers."""
        self.agreed_history = self.authenticator.history
        for stream in self._streams.values():
            stream.flush()
        for reader, caller in self._incoming.items():
            if not same_history(caller.history, self.authenticator.history):
                reader.cancel()

    async def close(self) -> None:
        """Drop queued messages, close the connections and end the streams of other members. Safe to call twice.

        Call it before the server of the peer port is stopped, which waits for streams to end.
        """
        self._closed = True
        for reader in self._incoming:
            reader.cancel()
        for stream in (*self._leaving, *self._streams.values(), *self._responses.values()):
            self._retire(stream)
        for timer in self._leaving.values():
            timer.cancel()
        self._leaving.clear()
        self._streams.clear()
        self._responses.clear()
        while self._closing:
            await asyncio.gather(*self._closing, return_exceptions=True)

    async def admit(self, context: Context) -> NodeId:
        """Return the member that makes this call, and refuse other callers.

        Raises:
            StatusError: the caller belongs to another cluster or history, addresses another member, was removed, or is
                not admitted.
        """
        sender = self.authenticator.sender(context)
        self._check_not_removed(sender)
        await self._admit(sender)
        # Check again, because this member may have learned its history meanwhile.
        return self.authenticator.sender(context)

    def announced_urls(self) -> dict[NodeId, tuple[str, ...]]:
        """Return the newer URLs that callers have announced while they wait to be admitted, by caller."""
        return self._addresses.moved(self._waiting)

    def _check_not_removed(self, sender: NodeId) -> None:
        if self._is_removed(sender):
            raise StatusError(Code.FAILED_PRECONDITION, REMOVED)

    async def receive(self, batches: Requests, context: Context) -> bytes:
        """Receive the stream of another member: the handler of `rpcs.MESSAGES`."""
        waiting = self.authenticator.sender(context), announcement(context)
        self._waiting.append(waiting)
        try:
            sender = await self.admit(context)
        finally:
            self._waiting.remove(waiting)
        bulk = BULK_HEADER in context.metadata
        if not bulk:
            # Bitnami's scripts look for this phrase of etcd as proof of membership. It is logged for incoming streams,
            # because an outgoing one may still be refused after it has connected.
            logger.info("established TCP streaming connection with remote peer %x", sender)
        caller = _Caller(sender, announcement(context), claimed_history(context), bulk)
        reader = asyncio.ensure_future(batches.for_each(lambda batch: self._take_batch(batch, caller, context)))
        self._incoming[reader] = caller
        self._route_responses()
        if sender in self._streams and not bulk:
            self._streams[sender].peer_is_up()
        if self._closed:
            reader.cancel()
        try:
            # The stream ends when the sender closes it or this member stops, so that the server need not wait for it.
            await asyncio.wait((reader,))
            if not reader.cancelled():
                reader.result()
            self.authenticator.check_history(caller.history, sender, context.peer)
            self._check_not_removed(sender)
        finally:
            del self._incoming[reader]
            self._route_responses()
            reader.cancel()
            if sender in self._streams:
                self._streams[sender].repeat_report()
            self.check_down(sender)
        return b""

    def check_down(self, peer: NodeId) -> None:
        """Call `on_down` if a peer has no stream to this member and has refused ours."""
        stream = self._streams.get(peer)
        if stream is None or not stream.refused:
            return
        readers = {reader: caller.bulk for reader, caller in self._incoming.items() if caller.member == peer}
        if not readers:
            self._on_down(peer)
        elif all(readers.values()):
            # The kernel of a dead leader keeps sending its entries, for seconds on a slow link, and each would postpone
            # the election. The end of the stream repeats this check.
            for reader in readers:
                reader.cancel()

    def _take_batch(self, batch: bytes, caller: _Caller, context: Context) -> None:
        sender = caller.member
        self.received_bytes[sender] += len(batch)
        # The last other member keeps its streams for `LEAVE_SECONDS`, in which it completes the call that removed it.
        if not self._streams and self.authenticator.is_alone():
            return
        try:
            if caller.history != self.agreed_history:
                if not is_agreed(caller.history):
                    caller.history = peer_pb2.MessageBatch.FromString(batch).history or caller.history
                self.authenticator.check_history(caller.history, sender, context.peer)
            messages = [
                message
                for message in codec.decode_batch(batch)
                if message.to == self._member_id and message.sender == sender
            ]
        except DecodeError as error:
            self.malformed[sender] += 1
            logger.error("malformed messages from member %x at %s: %s", sender, context.peer, error)
            raise StatusError(Code.INVALID_ARGUMENT, "raftkv: malformed message batch") from error
        for message in messages:
            if type(message) is Propose:
                context.report_request(message, Code.OK)
                if sender in self._streams:
                    self._streams[sender].forwarded_at = time.monotonic()
        if messages:
            self._on_messages(*messages)


class _Stream:
    """The outgoing streams to one peer.

    Invariants:
    1. The bulk lane has a connection only while the urgent lane has one.
    2. `_reported` is true from the first loss until the connections have taken everything that is queued.
    """

    def __init__(self, transport: PeerTransport, peer: NodeId, urls: tuple[str, ...]) -> None:
        self._transport = transport
        self.peer = peer
        self.urls = urls
        self.url: str | None = None
        self.task: asyncio.Task[None] | None = None
        self._urgent = Lane(transport.memory, bulk=False)
        self._bulk = Lane(transport.memory, bulk=True)
        self._reported = False
        self._received_at_report = 0
        """Number of bytes received from the peer when the last loss was reported."""
        self.refused = False
        """Whether the last attempt to open the stream has failed, and the peer has not called since."""
        self._called = asyncio.Event()
        """Set when the peer opens its own stream."""
        self._refusals = LogLimit(REFUSAL_LOG_SECONDS)
        self._turned_away = False
        """Whether the peer accepted the last connection but refused the stream."""
        self.to_stranger = False
        """Whether the peer has refused the stream as that of a stranger, and has not accepted one since."""
        self.forwarded_at = self._committed_at = -math.inf
        """Times of the last write that the peer forwarded, and of the last silent append (monotonic, seconds)."""
        self._in_series = False
        """Whether the last entries were sent within `COMMIT_DELAY_SECONDS` of a silent append, so more are likely."""
        self._delayed: tuple[Message, asyncio.TimerHandle] | None = None

    def start(self) -> None:
        if self.task is None:
            self.task = asyncio.ensure_future(self._run())

    @property
    def connected(self) -> bool:
        return self._bulk.call is not None

    @property
    def unsent_bytes(self) -> int:
        return self._bulk.unsent_bytes

    def peer_is_up(self) -> None:
        """Reconnect now, because the peer has opened its own stream. An election should not wait for the backoff."""
        self.refused = self.to_stranger = False
        self._called.set()

    def repeat_report(self) -> None:
        """Repeat the report of a loss if messages from the peer have arrived since.

        The last messages of a dead process can arrive after the report, and would pass for signs of life.
        """
        if self._reported and self._transport.received_bytes[self.peer] > self._received_at_report:
            self._reported = False
            self._report()

    def delay(self, message: Message) -> bool:
        """Keep a silent append that the next append is likely to replace. Return False if the message must be sent."""
        if not isinstance(message, AppendEntries):
            self.send_delayed()
            return False
        now, replaced = time.monotonic(), self._take_delayed()
        if not message.silent:
            self._in_series = now - self._committed_at < COMMIT_DELAY_SECONDS
            return False
        self._committed_at = now
        if replaced is not None or not self._in_series or now - self.forwarded_at < FORWARDING_SECONDS:
            return False
        self._delayed = message, asyncio.get_running_loop().call_later(COMMIT_DELAY_SECONDS, self.send_delayed)
        return True

    def _take_delayed(self) -> Message | None:
        if self._delayed is None:
            return None
        message, timer = self._delayed
        self._delayed = None
        timer.cancel()
        return message

    def send_delayed(self) -> None:
        """Send the delayed append now, if there is one."""
        if (message := self._take_delayed()) is not None:
            self.put(message)
            self.flush()

    def put(self, message: Message) -> None:
        """Queue a message, unless its lane is full."""
        lane = self._bulk if is_bulk(message) else self._urgent
        if not lane.put(message):
            self._report()

    def flush(self) -> None:
        """Pass queued messages to the connections until they are congested."""
        history = self._transport.agreed_history or self._transport.authenticator.claim
        if sent := self._urgent.flush(history) + self._bulk.flush(history):
            self._transport.sent_bytes[self.peer] += sent
        if self._reported and self._urgent.writable and self._bulk.writable:
            self._reported = False

    def _report(self) -> None:
        if not self._reported:
            self._reported, self._received_at_report = True, self._transport.received_bytes[self.peer]
            # Defer the callback, because the caller of `send` may be in the middle of producing messages.
            asyncio.get_running_loop().call_soon(self._transport.on_unreachable, self.peer)

    async def _run(self) -> None:
        transport, first = self._transport, 0
        backoff = Backoff(*BACKOFF_SECONDS)
        last_problems: dict[str, str] = {}
        while True:
            self.url = self.urls[first]
            began = time.monotonic()
            self._called.clear()
            try:
                problem = await self._connect_and_send(self.urls[first:] + self.urls[:first])
            except Exception as error:
                # Keep trying after any error: without a stream this member would be cut off.
                logger.warning("the stream to member %x failed", self.peer, exc_info=True)
                problem = str(error)
            url, was_connected = self.url, self._urgent.call is not None
            first = (self.urls.index(url) + 1) % len(self.urls)
            # Log at INFO whenever the problem changes: a peer that was down may return with another problem, such as a
            # wrong certificate.
            level = logging.INFO if was_connected or last_problems.get(url) != problem else logging.DEBUG
            last_problems[url] = problem
            logger.log(level, "no stream to member %x at %s: %s", self.peer, urlsplit(url).netloc, problem)
            transport.failures[self.peer] += 1
            self._report()
            if was_connected:
                backoff.reset()
                transport.disconnections[self.peer] += 1
                self.reset()
                self._called.clear()
                # Reconnect immediately, to find out whether the peer has died. Pause only after a short-lived stream.
                pause = backoff.next_delay() - (time.monotonic() - began)
            else:
                self.refused = not self._called.is_set()
                if self.refused:
                    # Drop the queued entries. A peer that restarts would conclude from old entries that it needs no
                    # snapshot.
                    self._bulk.reset()
                transport.check_down(self.peer)
                pause = backoff.next_delay() * transport.rng.uniform(0.5, 1.5)
            if pause > 0:
                await self._pause(pause)

    async def _pause(self, seconds: float) -> None:
        """Wait before the next attempt, but only until the peer calls."""
        with contextlib.suppress(TimeoutError):
            await within(seconds, self._called.wait())

    def reset(self) -> None:
        """Forget the connections, and release the queued messages."""
        self._urgent.reset()
        self._bulk.reset()

    async def _connect_and_send(self, urls: tuple[str, ...]) -> str:
        """Send to the first URL that responds, until the urgent stream ends. Return the reason."""
        transport = self._transport
        doubtful, self._turned_away = self._turned_away or self.to_stranger, False
        try:
            url, opened = await first_connected(urls, transport.dial.open_socket)
        except OSError as error:
            return str(error)
        self.url, target = url, urlsplit(url).netloc
        observe = transport.round_trips[self.peer].observe
        call = ClientStream(rpcs.MESSAGES.path, target, transport.metadata(self.peer), self.flush, observe)
        self._urgent.sent_history, opened_with = transport.authenticator.claim, transport.authenticator.history
        bulk: asyncio.Task[None] | None = None
        try:
            await transport.dial.handshake(url, opened, call)
            if not call.ended.done():
                self.repeat_report()
                self._urgent.call = call
                self.refused = False
                self.flush()
                bulk = asyncio.ensure_future(self._run_bulk(url))
                if doubtful:
                    # Otherwise this line would follow the reason of a lasting refusal, once for each attempt.
                    await asyncio.wait((call.ended,), timeout=ACCEPTED_SECONDS)
                if not call.ended.done():
                    self.to_stranger = False
                    logger.info("connected to member %x at %s", self.peer, target)
            code, details = await call.ended
        except OSError as error:
            return str(error)
        finally:
            call.close()
            if bulk is not None:
                transport.cancel(bulk)
        if code in (Code.FAILED_PRECONDITION, Code.UNAVAILABLE):
            # The peer is reachable but refuses the stream, perhaps only for now: try again, less and less often.
            self._turned_away = True
            self.reset()
        if (code, details) == (Code.FAILED_PRECONDITION, REMOVED):
            # A stranger may have said this before it knew our history. A peer repeats it to the next stream.
            if opened_with == transport.authenticator.history:
                transport.on_removed()
        elif code == Code.FAILED_PRECONDITION:
            self._note_refusal(target, details)
        return _reason(code, details)

    async def _run_bulk(self, url: str) -> None:
        """Keep a stream for the bulk lane, until the end of the urgent stream cancels this."""
        backoff = Backoff(*BACKOFF_SECONDS)
        while True:
            problem = await self._send_bulk(url)
            if self.connected:
                backoff.reset()
            self._bulk.reset()
            self._report()
            # Pause first: if the peer has stopped, the urgent stream ends meanwhile, and reports that.
            await asyncio.sleep(backoff.next_delay())
            self._transport.failures[self.peer] += 1
            message = "replacing the connection for entries to member %x: %s"
            self._refusals.log(logger, message, self.peer, problem, level=logging.INFO)

    async def _send_bulk(self, url: str) -> str:
        """Send the bulk lane over one connection until it ends, and return the reason."""
        transport = self._transport
        metadata = (*transport.metadata(self.peer), (BULK_HEADER, "1"))
        call = ClientStream(rpcs.MESSAGES.path, urlsplit(url).netloc, metadata, self.flush)
        self._bulk.sent_history = transport.authenticator.claim
        try:
            await transport.dial.connect(url, call)
            if not call.ended.done():
                self._bulk.call = call
                self.flush()
                transport.on_connected()
            code, details = await call.ended
            return _reason(code, details)
        except Exception as error:
            # Keep trying after any error: without this stream the peer would get no entries.
            return str(error)
        finally:
            call.close()

    def _note_refusal(self, target: str, details: str) -> None:
        other_history = details.startswith(STRANGER)
        self.to_stranger = other_history or details == errors.ClusterIDMismatch.TEXT
        remedy = ""
        if details == ALONE:
            self._transport.authenticator.note_dissent()
        elif self.to_stranger:
            self._transport.authenticator.note_stranger(self.peer)
            remedy = f". {STRANGER_REMEDY}" if other_history else f"; {OTHER_CLUSTER_REMEDY}"
        message = "member %x at %s refuses this member's messages: %s%s"
        self._refusals.log(logger, message, self.peer, target, details, remedy)


def _reason(code: int | None, details: str) -> str:
    """Describe the end of a stream."""
    if code == Code.OK:
        return "the member closed it, as members do when they stop"
    return details if code is None else f"{Code(code).name}: {details}"
