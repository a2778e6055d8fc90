"""The typed client for unary calls between members. Real members and the simulation differ only in its `CallUrl`."""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from google.protobuf.message import DecodeError
from google.protobuf.message import Message as ProtobufMessage

from raftkv import errors
from raftkv.pb import members_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NOBODY, Message, NodeId
from raftkv.transport.peer import codec, paths
from raftkv.transport.peer.connection import Metadata

T = TypeVar("T")


class CallUrl(Protocol):
    """A function that calls another member by its URL, such as `ConnectionPool.call`."""

    async def __call__(self, url: str, path: str, request: bytes, metadata: Metadata = (), *, timeout: float) -> bytes:
        """Call a unary method at a peer URL. Raise StatusError if it fails, and OSError without a response."""


class NoAnswer(ConnectionError):
    """A call got no response, an invalid one, or a refusal. The text says why, and the caller knows whom it called."""

    def __init__(self, problem: str, status: StatusError | None = None) -> None:
        super().__init__(problem)
        self.status = status
        """The refusal; None if there was no valid response."""


class PeerClient:
    """Calls other members, with one method for each RPC. No call is repeated.

    `timeout` includes the time to connect (seconds). Every method raises NotLeader if the member refuses because it
    does not lead, and NoAnswer after any other failure.
    """

    def __init__(
        self,
        call: CallUrl,
        metadata: Callable[[NodeId], Metadata] = lambda peer: (),
        url: Callable[[NodeId], str | None] = lambda peer: None,
    ) -> None:
        """Create a client.

        Args:
            call: sends a request to a URL.
            metadata: returns the headers that identify this member to another one.
            url: returns where to call a member, or None if that is unknown.
        """
        self._call_url = call
        self._metadata = metadata
        self._url = url

    # Calls without IDs

    async def describe(
        self, url: str, request: peer_pb2.DescribeRequest | None = None, *, timeout: float
    ) -> peer_pb2.Description:
        """Return what the process at a URL knows. It may belong to any cluster."""
        return await self._call(NOBODY, paths.DESCRIBE, request, peer_pb2.Description.FromString, timeout, url)

    async def rejoin(self, url: str, request: peer_pb2.RejoinRequest, *, timeout: float) -> peer_pb2.RejoinResponse:
        """Ask the leader for a new ID, for a member that has lost its data."""
        return await self._call(NOBODY, paths.REJOIN, request, peer_pb2.RejoinResponse.FromString, timeout, url)

    async def vouch(self, url: str, *, timeout: float) -> peer_pb2.Voucher:
        """Return the certificates with which the process at a URL calls other members."""
        return await self._call(NOBODY, paths.VOUCH, None, peer_pb2.Voucher.FromString, timeout, url)

    # Calls to the leader

    async def has_healthy_majority(self, peer: NodeId, *, timeout: float) -> bool:
        """Return whether a member leads, and a healthy majority of the voters holds every committed entry."""
        answer = await self._call(peer, paths.DESCRIBE, None, peer_pb2.Description.FromString, timeout)
        return answer.known.healthy_majority

    async def change_members(
        self, peer: NodeId, request: peer_pb2.MemberChange, *, timeout: float
    ) -> peer_pb2.MemberChanged:
        """Add, remove, update or promote a member."""
        return await self._call(peer, paths.CHANGE_MEMBERS, request, peer_pb2.MemberChanged.FromString, timeout)

    async def reconcile(
        self, peer: NodeId, request: members_pb2.ReconcileRequest, *, timeout: float
    ) -> peer_pb2.Reconciled:
        """Take the members one step towards a list."""
        return await self._call(peer, paths.RECONCILE, request, peer_pb2.Reconciled.FromString, timeout)

    async def lease_renew(
        self, peer: NodeId, request: peer_pb2.LeaseRenewRequest, *, timeout: float
    ) -> peer_pb2.LeaseRenewResponse:
        """Renew leases."""
        return await self._call(peer, paths.LEASE_RENEW, request, peer_pb2.LeaseRenewResponse.FromString, timeout)

    async def check_renewal(
        self, peer: NodeId, request: peer_pb2.RenewalCheck, *, timeout: float
    ) -> peer_pb2.RenewalVerdict:
        """Return whether a client may renew a lease."""
        return await self._call(peer, paths.CHECK_RENEWAL, request, peer_pb2.RenewalVerdict.FromString, timeout)

    async def lease_time_to_live(
        self, peer: NodeId, request: rpc_pb2.LeaseTimeToLiveRequest, *, timeout: float
    ) -> bytes:
        """Return a LeaseTimeToLiveResponse without its header. It stays encoded, because it may list a million keys."""
        return await self._call(peer, paths.LEASE_TIME_TO_LIVE, request, bytes, timeout)

    # Calls to any member

    async def introduce(
        self, peer: NodeId, request: peer_pb2.Introduction, *, timeout: float, url: str | None = None
    ) -> peer_pb2.Acquaintance:
        """Register this member's first start with another member.

        Args:
            request: says whether this member has created its data.
            timeout: the time limit (seconds).
            url: where to call the member; by default, at its known URL.
        """
        return await self._call(peer, paths.INTRODUCE, request, peer_pb2.Acquaintance.FromString, timeout, url)

    async def probe(
        self, peer: NodeId, request: peer_pb2.ProbeRequest, *, timeout: float, url: str
    ) -> peer_pb2.ProbeResponse:
        """Return whether the process at a URL is the member that takes part in Raft, and where its log ends.

        Args:
            peer: the member's ID, which may be the caller's.
            request: lets the caller recognise a call to itself.
            timeout: the time limit (seconds).
            url: where to call the member.
        """
        return await self._call(peer, paths.PROBE, request, peer_pb2.ProbeResponse.FromString, timeout, url)

    async def describe_restart(self, peer: NodeId, *, timeout: float) -> peer_pb2.RestartState:
        """Return whether a member serves, and whether it is about to restart."""
        return await self._call(peer, paths.DESCRIBE_RESTART, None, peer_pb2.RestartState.FromString, timeout)

    async def relay(self, peer: NodeId, request: peer_pb2.RelayedCall, *, timeout: float) -> peer_pb2.RelayedAnswer:
        """Let a member answer the call of a client."""
        return await self._call(peer, paths.RELAY, request, peer_pb2.RelayedAnswer.FromString, timeout)

    async def hash_state(
        self, peer: NodeId, request: peer_pb2.StateHashRequest, *, timeout: float
    ) -> peer_pb2.StateHash:
        """Return the hash of a member's replicated state at a state check."""
        return await self._call(peer, paths.HASH_STATE, request, peer_pb2.StateHash.FromString, timeout)

    async def send_store(
        self, peer: NodeId, request: peer_pb2.StoreRequest, *, timeout: float, url: str | None = None
    ) -> peer_pb2.ConfirmedStore:
        """Ask a member to send its store as a snapshot, and return the hash that the store must have.

        Args:
            request: says whether only a leader may send it.
            timeout: the time limit (seconds).
            url: where to call the member; by default, at its known URL.
        """
        return await self._call(peer, paths.SEND_STORE, request, peer_pb2.ConfirmedStore.FromString, timeout, url)

    async def read_value(self, peer: NodeId, request: peer_pb2.ValueRequest, *, timeout: float) -> peer_pb2.StoredValue:
        """Return one value of a member's store."""
        return await self._call(peer, paths.READ_VALUE, request, peer_pb2.StoredValue.FromString, timeout)

    async def vote(
        self, peer: NodeId, answers: Sequence[Message], *, timeout: float, url: str | None = None
    ) -> list[Message]:
        """Send the answers to a member's last vote request, and return its next one, if it campaigns.

        Args:
            answers: the vote, or the entries that the member lacks to get it.
            timeout: the time limit (seconds).
            url: where to call the member; by default, at its known URL.
        """
        request = peer_pb2.MessageBatch(messages=map(codec.encode, answers))
        return await self._call(peer, paths.VOTE, request, codec.decode_batch, timeout, url)

    async def describe_archiver(self, peer: NodeId, *, timeout: float) -> peer_pb2.ArchiverDescription:
        """Return a member's clock and backup settings."""
        return await self._call(peer, paths.DESCRIBE_ARCHIVER, None, peer_pb2.ArchiverDescription.FromString, timeout)

    async def _call(
        self,
        peer: NodeId,
        path: str,
        request: ProtobufMessage | None,
        decode: Callable[[bytes], T],
        timeout: float,
        url: str | None = None,
    ) -> T:
        url = url or self._url(peer)
        if url is None:
            raise NoAnswer(f"the URL of member {peer:x} is not known")
        metadata = () if peer == NOBODY else self._metadata(peer)
        encoded = b"" if request is None else request.SerializeToString()
        try:
            return decode(await self._call_url(url, path, encoded, metadata, timeout=timeout))
        except StatusError as error:
            if (error.code, error.message) == (Code.FAILED_PRECONDITION, errors.NotLeader.TEXT):
                raise errors.NotLeader from error
            raise NoAnswer(error.message, error) from error
        except (OSError, DecodeError) as error:
            raise NoAnswer(str(error) or type(error).__name__) from error
