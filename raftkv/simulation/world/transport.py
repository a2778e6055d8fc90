"""The peer transport of one simulated process: its Raft messages, and its calls and snapshots to other members.

It replaces `raftkv.transport.peer.transport`, and reports the same events: unreachable peers, peers that are down,
and the member's own removal. Unlike the real one, it does not repeat the report of a loss after a peer's late messages.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Protocol

from raftkv.protocol.status import Code, StatusError
from raftkv.raft import InstallSnapshot, Message, NodeId, Propose
from raftkv.replica.persistence.snapshot_files import StoreCopy
from raftkv.replica.replica import Replica
from raftkv.server.member.host import Remember
from raftkv.simulation.world.calls import SimulatedCaller, SnapshotCall
from raftkv.simulation.world.network import Link
from raftkv.transport.grpc import Context, Requests
from raftkv.transport.peer import codec, rpcs, snapshot
from raftkv.transport.peer.addresses import RESPONSES, AddressBook, Announcement
from raftkv.transport.peer.authentication import ALONE, REMOVED, STRANGER, PeerAuthenticator, announcement_metadata
from raftkv.transport.peer.histories import is_agreed
from raftkv.transport.peer.lanes import is_bulk

SNAPSHOT_BYTES_PER_SECOND = 64 << 20
CONNECT_SECONDS = 1.0
LOST_SECONDS = 0.05
"""Time until a sender notices that a connection is broken."""


class Peers(Protocol):
    """What a transport needs of its cluster."""

    def awaits_machine(self, member: NodeId) -> bool:
        """Return whether a member was added, but has no machine yet. Its connection does not count as broken."""

    def listening(self, member: NodeId, urls: Sequence[str]) -> int | None:
        """Return the number of the machine that gets the connections to a member at these URLs."""

    def transport(self, number: int) -> SimulatedTransport | None:
        """Return the transport of the process that runs a replica on a machine."""

    def without_replica(self, number: int) -> bool:
        """Return whether a process runs on a machine, but has no replica."""

    def message_sent(self, message: Message) -> None:
        """Check a Raft message."""


class SimulatedTransport:
    """The `Network` of one simulated replica. It can send and receive after `attach`."""

    def __init__(
        self,
        number: int,
        authenticator: PeerAuthenticator,
        caller: SimulatedCaller,
        peers: Peers,
        *,
        on_wire: bool,
        connects: bool,
        on_accepted: Callable[[Message], None],
    ) -> None:
        """Create a transport that knows no peers yet.

        Args:
            number: the number of this member's machine.
            authenticator: identifies the member, and checks the senders of messages and calls.
            caller: the process's access to the network.
            peers: the cluster, in which other members are looked up.
            on_wire: whether messages are encoded and decoded.
            connects: whether streams are opened even if there is nothing to send. This matters only if members can be
                removed or moved.
            on_accepted: called with every message just before the replica gets it.
        """
        self._number = number
        self.authenticator = authenticator
        self._loop = caller.loop
        self._network = caller.network
        self._caller = caller
        self._peers = peers
        self._on_wire = on_wire
        self._connects = connects
        self._on_accepted = on_accepted
        self._closed = False
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._known_peers: set[NodeId] = set()
        """The members whose messages are accepted."""
        self._disconnected: set[NodeId] = set()
        """Members whose connection is known to be broken."""
        self._down_at: set[int] = set()
        """The machines that have found this process down, and so have ended its bulk stream."""
        self._bulk_connections: dict[Link, tuple[int, float]] = {}
        """For the bulk lane of each fragile link: the bytes that its connection has carried, and when it opens."""
        self._addresses = AddressBook({})
        self._announced: dict[NodeId, Announcement] = {}
        self._snapshot_calls: dict[NodeId, SnapshotCall] = {}
        """The latest call that has carried a snapshot to each peer."""

    def attach(self, replica: Replica, remember: Remember) -> None:
        """Set the receiver of the messages, as `Network.attach` describes."""
        self._replica = replica
        self._remember = remember

    def start(self) -> None:
        """Begin to connect."""
        if self._connects:
            self._connect()

    async def close(self) -> None:
        """End the streams. Nothing is received afterwards."""
        self._closed = True
        for task in self._tasks:
            task.cancel()
        self.close_streams()

    def _run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if not self._closed:
            task = self._loop.create_task(work())
            self._tasks[task] = None
            task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if not task.cancelled():
            task.result()

    # Addresses

    def set_addresses(self, addresses: AddressBook) -> None:
        """Replace the peer URLs of all members."""
        self._addresses = addresses

    def find(self, peer: NodeId) -> int | None:
        """Return the machine number of a member, if this process has its current address."""
        return self._peers.listening(peer, self._addresses.urls.get(peer, ()))

    def announced_urls(self) -> dict[NodeId, tuple[str, ...]]:
        """Return the newer URLs that callers have announced, by caller."""
        return self._addresses.moved(self._announced.items())

    def _route(self, message: Message) -> int | None:
        announced = self._announced.get(message.to)
        urls = () if announced is None else self._addresses.response_urls(message.to, announced)
        if urls and isinstance(message, RESPONSES):
            return self._peers.listening(message.to, urls)
        return self.find(message.to)

    def is_connected(self, peer: NodeId) -> bool:
        """Return False if the connection to a peer is known to be broken, or its address is out of date."""
        return self._peers.awaits_machine(peer) or (peer not in self._disconnected and self.find(peer) is not None)

    # Raft messages

    def send(self, messages: Sequence[Message]) -> None:
        """Hand messages to the network, which may lose, delay or duplicate them."""
        for message in messages:
            self._peers.message_sent(message)
            if type(message) is InstallSnapshot:
                self._replica.components.outgoing.send(message)
                continue
            if self._peers.awaits_machine(message.to):
                continue
            if (target := self._route(message)) is None:
                self._lost(message)
                continue
            if self._on_wire:
                message = codec.decode_batch(codec.encode_framed(message))[0]
            # The real transport never duplicates a message. Only proposals rely on that, so the simulation may
            # duplicate other messages.
            once = type(message) is Propose
            deliver = partial(self._deliver, target, message, self._addresses.own)
            link, lost = (self._number, target), partial(self._lost, message)
            fragile = is_bulk(message) and link in self._network.fragile
            size = len(codec.encode_framed(message)) if fragile or link in self._network.bottlenecks else 0
            if fragile and not self._passes(link, size):
                lost()
                continue
            self._network.post(link, deliver, lost, once=once, bulk=is_bulk(message), size_bytes=size)

    def _passes(self, link: Link, size_bytes: int) -> bool:
        """Return whether a message passes the bulk lane of a fragile link, or is lost with a connection."""
        now, (sent, opens_at) = self._loop.time(), self._bulk_connections.get(link, (0, 0.0))
        if now < opens_at:
            return False
        passes = sent + size_bytes <= self._network.fragile[link]
        self._bulk_connections[link] = (sent + size_bytes, opens_at) if passes else (0, now + LOST_SECONDS)
        return passes

    def _deliver(self, target: int, message: Message, announced: Announcement) -> None:
        if target in self._down_at and is_bulk(message) and self._network.conditions.ordered:
            return
        other = self._peers.transport(target)
        if other is None or not self._is_admitted(other, message.to):
            self._lost(message)
        elif other._replica.state.membership.is_removed(message.sender):
            self._lost(message)
            self._refuse(target)
        else:
            self._disconnected.discard(message.to)
            other._announced[message.sender] = announced
            other._loop.run_in(other._receive, message)

    def _is_admitted(self, other: SimulatedTransport, to: NodeId) -> bool:
        """Return whether another process would accept a stream from this one to the member `to`."""
        own, theirs = self.authenticator, other.authenticator
        if theirs.member_id != to or not theirs.is_own(own.cluster_id, own.claim):
            return False
        if theirs.is_alone() and not other._replica.state.membership.is_removed(own.member_id):
            return False
        sides = ((own, theirs), (theirs, own))
        return not any(not is_agreed(one.history) and peer.took_part(one.member_id) for one, peer in sides)

    def _receive(self, message: Message) -> None:
        if message.sender not in self._known_peers:
            self._run(partial(self._hear, message))
        elif not self._closed and not self.authenticator.is_alone():
            self._on_accepted(message)
            self._replica.inbox.receive(message)

    async def _hear(self, message: Message) -> None:
        try:
            await self._remember(message.sender)
        except StatusError:
            # The replica has failed.
            return
        self._known_peers.add(message.sender)
        self._receive(message)

    async def receive(self, batches: Requests, context: Context) -> bytes:
        """End an incoming message stream at once.

        Simulated messages are delivered one by one. Streams only announce URLs to a process that refuses them.

        Raises:
            StatusError: the caller is a stranger or addresses another member, or this member is alone.
        """
        self.authenticator.sender(context)
        return b""

    def _lost(self, message: Message) -> None:
        if message.to not in self._disconnected:
            self._disconnected.add(message.to)
            self._loop.scheduler.after(LOST_SECONDS, self._loop.run_in, self._replica.inbox.unreachable, message.to)

    def close_streams(self) -> None:
        """Imitate the end of the replica or its process: its streams end, and new connections are refused."""
        for call in self._snapshot_calls.values():
            call.close()
        for peer in self._addresses.urls:
            target = self.find(peer)
            if target is not None and target != self._number:
                refuse = partial(self._refuse_connection, target)
                reconnect = partial(self._network.post, (target, self._number), refuse)
                self._network.post((self._number, target), reconnect)

    def _refuse_connection(self, caller: int) -> None:
        other = self._peers.transport(caller)
        if other is not None and self._peers.transport(self._number) is None:
            self._down_at.add(caller)
            self._network.post((self._number, caller), partial(other.report_down, self.authenticator.member_id))

    def report_down(self, peer: NodeId) -> None:
        """Report to this member that a peer is down."""
        self._loop.run_in(self._replica.inbox.down, peer)

    def _connect(self) -> None:
        """Open a stream to every peer periodically, as the real transport does even if there is nothing to send."""
        if self._closed:
            return
        self._loop.call_later(CONNECT_SECONDS, self._connect)
        for peer in self._addresses.urls:
            target = self.find(peer)
            if target is not None and target != self._number:
                self._network.post((self._number, target), partial(self._connected, target, peer))

    def _connected(self, target: int, peer: NodeId) -> None:
        other = self._peers.transport(target)
        if other is None or not self._is_admitted(other, peer):
            if other is not None or self._peers.without_replica(target):
                self._loop.run_in(self._run, partial(self._announce, target, peer))
        elif other._replica.state.membership.is_removed(self.authenticator.member_id):
            self._refuse(target)

    async def _announce(self, target: int, peer: NodeId) -> None:
        """Open a stream to a process without a replica, or with other IDs. At most, it learns our URLs."""
        metadata = (
            *self.authenticator.metadata(peer),
            *announcement_metadata(self._addresses.own),
        )
        try:
            await self._caller.call(target, rpcs.MESSAGES.path, [b""], CONNECT_SECONDS, port="peer", metadata=metadata)
        except StatusError as error:
            if error.message.startswith(STRANGER):
                self.authenticator.note_stranger(peer)
            elif error.message == ALONE:
                self.authenticator.note_dissent()
        except ConnectionError:
            return

    def _refuse(self, target: int) -> None:
        """Tell this member, as the member at `target` does when it refuses a stream, that it was removed."""
        told = partial(self._loop.run_in, self._replica.fail_stop.set_removed)
        self._network.post((target, self._number), told)

    # Calls between members

    def url(self, peer: NodeId) -> str | None:
        """Return the URL at which a member listens, if this process has its current address."""
        urls = self._addresses.urls.get(peer, ())
        return next((url for url in urls if self._peers.listening(peer, (url,)) is not None), None)

    async def send_snapshot(self, message: InstallSnapshot, copy: StoreCopy, read: snapshot.Read) -> None:
        """Send a copy of the store, as `Environment.send_snapshot` does."""
        await snapshot.send_snapshot(
            partial(self._open_snapshot_call, message.to),
            message,
            copy.size_bytes,
            read,
            transfer_id=self._loop.scheduler.events,
            bytes_per_second=SNAPSHOT_BYTES_PER_SECOND,
            index_bytes=copy.index_bytes,
            on_progress=copy.on_progress,
        )

    async def _open_snapshot_call(self, peer: NodeId, on_response: Callable[[bytes], None]) -> snapshot.Call:
        target = self.find(peer)
        if target is None:
            raise ConnectionError(f"member {peer:x} is not at a known address")
        call = SnapshotCall(self._caller, target, self.authenticator.metadata(peer), on_response)
        self._snapshot_calls[peer] = call
        return call

    async def admit(self, context: Context) -> NodeId:
        """Return the ID of the member that makes a call, after recording it as a known peer.

        Raises:
            StatusError: the caller is not authenticated or was removed, or this replica has failed.
        """
        sender = self.authenticator.sender(context)
        if self._replica.state.membership.is_removed(sender):
            raise StatusError(Code.FAILED_PRECONDITION, REMOVED)
        await self._remember(sender)
        return sender
