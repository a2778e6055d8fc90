"""The RPCs of the peer port, which proto/raftkv/pb/peer.proto describes."""

from collections.abc import Callable
from typing import NamedTuple

from google.protobuf.message import Message

from raftkv.errors import NotLeader, Stopped
from raftkv.pb import peer_pb2 as pb
from raftkv.pb.members_pb2 import ReconcileRequest
from raftkv.pb.rpc_pb2 import LeaseTimeToLiveRequest
from raftkv.transport.peer import codec


class Rpc[Q: Message, A](NamedTuple):
    """A method of the peer port, with the types of its request and its response."""

    name: str
    request: type[Q]
    decode_response: Callable[[bytes], A]
    refusal: type[Exception] | None = None
    """The error of a member without a replica. After NotLeader, a caller may safely ask another member."""

    @property
    def path(self) -> str:
        """The gRPC path."""
        return f"/raftkvpb.Peer/{self.name}"


# Streams
MESSAGES = Rpc("Messages", pb.MessageBatch, pb.MessagesDone.FromString)
SNAPSHOT = Rpc("Snapshot", pb.SnapshotPart, pb.SnapshotProgress.FromString)

# Calls that need no IDs
DESCRIBE = Rpc("Describe", pb.DescribeRequest, pb.Description.FromString)
REJOIN = Rpc("Rejoin", pb.RejoinRequest, pb.RejoinResponse.FromString, NotLeader)
VOUCH = Rpc("Vouch", pb.VouchRequest, pb.Voucher.FromString)

# Calls to the leader
CHANGE_MEMBERS = Rpc("ChangeMembers", pb.MemberChange, pb.MemberChanged.FromString, NotLeader)
RECONCILE = Rpc("Reconcile", ReconcileRequest, pb.Reconciled.FromString, NotLeader)
LEASE_RENEW = Rpc("LeaseRenew", pb.LeaseRenewRequest, pb.LeaseRenewResponse.FromString, NotLeader)
CHECK_RENEWAL = Rpc("CheckRenewal", pb.RenewalCheck, pb.RenewalVerdict.FromString, NotLeader)
LEASE_TIME_TO_LIVE = Rpc("LeaseTimeToLive", LeaseTimeToLiveRequest, bytes, NotLeader)
"""Its response stays encoded, because it may list a million keys."""

# Calls to any member
INTRODUCE = Rpc("Introduce", pb.Introduction, pb.Acquaintance.FromString)
PROBE = Rpc("Probe", pb.ProbeRequest, pb.ProbeResponse.FromString, Stopped)
DESCRIBE_RESTART = Rpc("DescribeRestart", pb.DescribeRequest, pb.RestartState.FromString, Stopped)
RELAY = Rpc("Relay", pb.RelayedCall, pb.RelayedAnswer.FromString, Stopped)
HASH_STATE = Rpc("HashState", pb.StateHashRequest, pb.StateHash.FromString, Stopped)
SEND_STORE = Rpc("SendStore", pb.StoreRequest, pb.ConfirmedStore.FromString, Stopped)
READ_VALUE = Rpc("ReadValue", pb.ValueRequest, pb.StoredValue.FromString, Stopped)
VOTE = Rpc("Vote", pb.MessageBatch, codec.decode_batch)
DESCRIBE_ARCHIVER = Rpc("DescribeArchiver", pb.ArchiverRequest, pb.ArchiverDescription.FromString, Stopped)

ALL = [value for value in globals().values() if isinstance(value, Rpc)]
"""Every RPC above."""
