"""A read-only view of a member, for the services and for health checks."""

from dataclasses import dataclass

from raftkv.raft import NodeId, RaftNode, Role
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.store.mvcc import Store


@dataclass(eq=False, repr=False)
class MemberStatus:
    """The current state of this member. It changes none of the components that it reads."""

    node: RaftNode
    store: Store
    headers: HeaderEncoder
    conf_changes: ConfChanges
    disk: DiskMonitor
    fail_stop: FailStop

    def header(self, revision: int | None = None) -> bytes:
        """Encode a response header with the current term, and the given or the current revision."""
        return self.headers.encode(self.store.revision if revision is None else revision, self.node.term)

    @property
    def id(self) -> NodeId:
        """ID of this member."""
        return self.node.id

    @property
    def term(self) -> int:
        """The current term."""
        return self.node.term

    @property
    def role(self) -> Role:
        """This member's role in that term."""
        return self.node.role

    @property
    def voted_for(self) -> NodeId:
        """ID of the member that got this member's vote in that term; 0: none."""
        return self.node.voted_for

    @property
    def leader(self) -> NodeId:
        """ID of the leader; 0: none is known."""
        return self.node.leader

    @property
    def commit_index(self) -> int:
        """Index of the last entry that is known to be committed."""
        return self.node.log.commit

    @property
    def learner(self) -> bool:
        """Whether this member is a learner."""
        return self.conf_changes.learner

    @property
    def disk_problem(self) -> str:
        """Why the disk keeps this member from applying entries: it is stalled, or has no room. Otherwise empty."""
        return self.disk.problem or self.disk.shortage

    @property
    def failed(self) -> bool:
        """Whether an error has stopped this member."""
        return self.fail_stop.failed.done()
