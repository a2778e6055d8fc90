"""The connections of one replica to the other members, over real sockets."""

import random
from collections.abc import Callable

from raftkv.load.memory import MemoryBudget
from raftkv.raft import InstallSnapshot
from raftkv.replica.persistence.snapshot_files import StoreCopy
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir.identity import Identity
from raftkv.server.member.host import Remember
from raftkv.transport.peer import PeerTransport
from raftkv.transport.peer import snapshot as peer_snapshot
from raftkv.transport.peer.connection import Dialer


class PeerNetwork(PeerTransport):
    """A `Network` of streams for Raft messages and snapshots.

    A replica is built with the functions that send, and the network delivers to that replica. So `attach` must be
    called in between, before `start`.
    """

    def __init__(
        self,
        identity: Identity,
        membership: Membership,
        *,
        dial: Dialer,
        rng: random.Random,
        snapshot_bytes_per_second: int,
        memory: MemoryBudget,
    ) -> None:
        """Create the network, without connecting yet.

        Args:
            identity: the IDs that are sent with calls, and checked on incoming ones.
            membership: tells which members have been removed, and the history of a founder.
            dial: opens connections to peer URLs.
            snapshot_bytes_per_second: the maximum rate at which a snapshot is sent.
            memory: counts and limits the messages that wait for each peer.
        """
        self._snapshot_bytes_per_second = snapshot_bytes_per_second
        super().__init__(
            identity.authenticator(membership),
            on_messages=lambda *messages: self._replica.inbox.receive(*messages),
            on_unreachable=lambda peer: self._replica.inbox.unreachable(peer),
            on_connected=lambda: self._replica.components.wakeup.set(),
            on_down=lambda peer: self._replica.inbox.down(peer),
            admit=lambda peer: self._remember(peer),
            rng=rng,
            on_snapshot=lambda message: self._replica.components.outgoing.send(message),
            is_removed=membership.is_removed,
            on_removed=lambda: self._replica.fail_stop.set_removed(),
            dial=dial,
            memory=memory,
        )

    def attach(self, replica: Replica, remember: Remember) -> None:
        """Set the receiver of the messages, as `Network.attach` describes."""
        self._replica = replica
        self._remember = remember

    async def send_snapshot(self, message: InstallSnapshot, copy: StoreCopy, read: peer_snapshot.Read) -> None:
        """Send a copy of the store, as `Environment.send_snapshot` does."""

        async def connect(on_response: Callable[[bytes], None]) -> peer_snapshot.Call:
            url = self.url(message.to)
            if url is None:
                raise ConnectionError(f"member {message.to:x} is not known")
            return await peer_snapshot.open_call(self.dial, url, self.authenticator.metadata(message.to), on_response)

        await peer_snapshot.send_snapshot(
            connect,
            message,
            copy.size_bytes,
            read,
            transfer_id=self.rng.getrandbits(64),
            bytes_per_second=self._snapshot_bytes_per_second,
            index_bytes=copy.index_bytes,
            on_progress=copy.on_progress,
        )
