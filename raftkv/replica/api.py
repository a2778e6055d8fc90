"""The interface that the gRPC services use to reach a replica.

No public attribute of these components leads to the Raft node, the log or the Ready loop. `make lint` keeps the
services from importing `Replica`, its wiring, the Ready loop, the log writer, the applier and the inbox.
"""

from typing import NamedTuple, Protocol

from raftkv.load.memory import MemoryBudget
from raftkv.replica.auth.authentication import Authenticator
from raftkv.replica.auth.proposal_check import ProposalCheck
from raftkv.replica.driver.consensus import Consensus
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.driver.status import MemberStatus
from raftkv.replica.leases.leases import LeaseManager
from raftkv.replica.leases.renewal_access import RenewalAccess
from raftkv.replica.members.member_changes import MemberChanges
from raftkv.replica.members.reconciler import Reconciler
from raftkv.replica.members.standing import Standing
from raftkv.replica.persistence.maintenance import Maintenance
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.reads.key_reader import KeyReader
from raftkv.replica.runtime.protocols import Until
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.state.alarms import Alarms
from raftkv.replica.state.membership import Membership
from raftkv.store.auth import AuthStore
from raftkv.store.auth.authorizer import Authorizer
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.store.watch import WatchHub
from raftkv.transport.peer.client import PeerClient


class StateView(Protocol):
    """The `ReplicatedState` without apply, snapshot and restore. Services read it, and change it only by proposals."""

    @property
    def store(self) -> Store:
        """The keys and their history."""

    @property
    def leases(self) -> LeaseStore:
        """The leases and their keys."""

    @property
    def auth(self) -> AuthStore:
        """Users and roles."""

    @property
    def authorizer(self) -> Authorizer:
        """Checks requests against `auth`."""

    @property
    def membership(self) -> Membership:
        """The members of the cluster."""

    @property
    def alarms(self) -> Alarms:
        """The active alarms."""

    @property
    def index(self) -> int:
        """Index of the last applied entry."""


class ReplicaApi(NamedTuple):
    """The interface between the services and a replica."""

    consensus: Consensus
    """Proposes writes, and makes reads linearizable."""
    proposal_check: ProposalCheck
    """Checks the writes of clients before they are proposed."""
    state: StateView
    """Keys, leases, users, members and alarms, as applied here."""
    status: MemberStatus
    """This member's view of Raft, and the header of a response."""
    reader: KeyReader
    """Serves ranges and read-only transactions."""
    scheduler: ReadScheduler
    """Runs other cooperative tasks."""
    memory: MemoryBudget
    """Counts whatever a call holds."""
    quota: Quota
    """Admits writes that need space."""
    hub: WatchHub
    """Sends changes to watchers."""
    authenticator: Authenticator
    """Checks passwords, and identifies callers."""
    leases: LeaseManager
    """Renews leases at the leader."""
    renewal_access: RenewalAccess
    """Lets the leader check who may renew a lease."""
    leadership: Leadership
    """Waits for a leader, and transfers leadership."""
    member_changes: MemberChanges
    """Adds, removes, updates and promotes members."""
    reconciler: Reconciler
    """Takes the members towards a list."""
    standing: Standing
    """Knows whether another history supersedes this one."""
    maintenance: Maintenance
    """Hashes, backs up and defragments the store."""
    peers: PeerClient
    """Calls other members."""
    timings: Timings
    """Durations of disk writes and requests."""
    until: Until
    """Waits until a condition holds."""
