"""Members that apply one log, each with its own lessor. Consensus is replaced by a list of entries.

Store, leases, lessor and state are real. `LeaseCluster` chooses the leader, commits entries and controls the time.
"""

from collections.abc import Sequence
from typing import cast

from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import Entry, EntryKind
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.responder import Responder
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.lease import Lessor
from raftkv.store.mvcc import Store
from tests.support.budgets import read_scheduler
from tests.support.replica.idle import idle_proposals

SLACK = 1.0


class Member:
    """One member. `time` is its monotonic clock."""

    def __init__(self, member_id: int) -> None:
        self.time = 0.0
        self.store = Store(Backend())
        self.lessor = Lessor(clock=lambda: self.time, slack_seconds=SLACK)
        self.proposals = proposals = idle_proposals(member_id)
        self.state = ReplicatedState(
            self.store,
            Membership(self.store),
            Responder(proposals, HeaderEncoder(1, 1), scheduler=read_scheduler()),
            lease_observer=self.lessor,
        )
        self.leases = self.state.leases


class LeaseCluster:
    """Members, a committed log and a leader. A new leader applies all entries before it becomes primary."""

    def __init__(self, size: int = 3) -> None:
        self.members = [Member(number + 1) for number in range(size)]
        self.log: list[Entry] = []
        self.term = 0
        self.leader = self.members[0]
        self.elect(0)

    @property
    def now(self) -> float:
        return self.members[0].time

    def sleep(self, seconds: float) -> None:
        for member in self.members:
            member.time += seconds

    def catch_up(self, member: Member) -> None:
        for entry in self.log[member.state.index :]:
            finish(member.state.apply(entry))

    def elect(self, position: int, *, start_timers: bool = True) -> None:
        """Start a new term. The old leader does not learn of it."""
        self.term += 1
        self.leader = self.members[position]
        self.commit(None)
        self.leader.lessor.promote(self.term, self.leader.leases)
        while start_timers and self.leader.lessor.start_timers(2):
            pass

    def commit(self, proposal: log_pb2.Proposal | None) -> StatusError | None:
        """Commit an entry in the current term. The leader applies it, the others do so when they catch up."""
        proposals, call, batches = self.leader.proposals, None, [b""]
        if proposal is not None:
            operation = proposal.WhichOneof("operation")
            call = proposals.add(proposals.prepare(operation, getattr(proposal, operation).SerializeToString()))
            proposals.submit_batch(self.term, 1, batches.append)
        self.log.append(Entry(self.term, len(self.log) + 1, EntryKind.NORMAL, batches[-1]))
        self.catch_up(self.leader)
        return cast(StatusError | None, call and call.exception())

    # Operations

    def grant(self, lease_id: int, ttl: int) -> StatusError | None:
        request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl)
        return self.commit(log_pb2.Proposal(id=1, lease_grant=request))

    def revoke(self, lease_id: int) -> StatusError | None:
        return self.commit(log_pb2.Proposal(id=1, lease_revoke=rpc_pb2.LeaseRevokeRequest(ID=lease_id)))

    def put(self, key: bytes, lease_id: int) -> StatusError | None:
        return self.commit(log_pb2.Proposal(id=1, put=rpc_pb2.PutRequest(key=key, value=b"v", lease=lease_id)))

    def delete(self, key: bytes, end: bytes = b"") -> StatusError | None:
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=end)
        return self.commit(log_pb2.Proposal(id=1, delete_range=request))

    # Proposals of a member's lessor

    @staticmethod
    def expiry(member: Member, max_keys: int = 100) -> log_pb2.Proposal | None:
        ids = member.lessor.take_expired(max_keys)
        message = log_pb2.LeaseExpiry(term=member.lessor.term, grants=member.leases.grants, ids=ids)
        return log_pb2.Proposal(id=1, lease_expiry=message) if ids else None

    @staticmethod
    def checkpoints(member: Member, marks: Sequence[tuple[int, int]] | None = None) -> log_pb2.Proposal | None:
        if marks is None:
            marks = member.lessor.take_checkpoints(100)
        message = log_pb2.LeaseCheckpoints(term=member.lessor.term, grants=member.leases.grants)
        message.clock = int(member.lessor.now())
        for lease_id, deadline in marks:
            message.ids.append(lease_id)
            message.deadlines.append(deadline)
        due = marks or member.lessor.clock_is_due(member.leases)
        return log_pb2.Proposal(id=1, lease_checkpoints=message) if due else None

    def tick(self) -> None:
        """Commit the leader's due expiries and checkpoints."""
        for proposal in (self.expiry(self.leader), self.checkpoints(self.leader)):
            if proposal is not None:
                self.commit(proposal)

    def renew(self, lease_id: int) -> None:
        """Renew a lease at the leader, including the log entry that this needs."""
        if self.leader.lessor.renew(lease_id):
            self.commit(self.checkpoints(self.leader, [(lease_id, 0)]))

    def run(self, seconds: float, step: float = 0.1) -> None:
        """Advance the time in ticks."""
        end = self.now + seconds
        while self.now < end:
            self.sleep(step)
            self.tick()

    def exists(self, lease_id: int) -> bool:
        return self.leader.leases.exists(lease_id)

    def keys(self, lease_id: int) -> list[bytes]:
        lease = self.leader.leases.get(lease_id)
        return sorted(lease.keys) if lease is not None else []
