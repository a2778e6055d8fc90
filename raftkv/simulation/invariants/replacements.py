"""Checks that a leader replaces a member only as docs/design.md#rejoining allows (I33).

The checks have their own record of which responses reached the leader, counted in its ticks.
"""

from raftkv.pb import log_pb2
from raftkv.raft import AppendEntriesResponse, EntryKind, HeartbeatResponse, Message, NodeId, Role
from raftkv.replica.replica import Replica
from raftkv.testing.checkers.violation import Violation

SILENT_ELECTIONS = 3
"""Election timeouts for which a member must be silent before it may be replaced."""
SLACK_TICKS = 2
"""Ticks that may pass between a decision and its check, and between a response and its record."""


class ReplacementCheck:
    """Checks each replacement that one replica proposes as leader against the responses that it has received."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._term = 0
        self._checked = 0
        """Last index of the log at the previous check."""
        self._since: dict[NodeId, int] = {}
        """Tick at which this leader began to wait for each member."""
        self._heard: dict[NodeId, int] = {}
        """Tick of each member's last response, before the current iteration."""
        self._arrived: set[NodeId] = set()
        """Members that have responded in the current iteration, perhaps only after the leader's decision in it."""
        self._losses: dict[NodeId, int] = {}
        """Highest number of lost log tails that each member has reported in `_losses_term`."""
        self._losses_term = 0

    def received(self, message: Message) -> None:
        """Record a message that the process is about to handle."""
        if isinstance(message, (HeartbeatResponse, AppendEntriesResponse)) and message.term == self._replica.node.term:
            if message.term != self._losses_term:
                self._losses_term, self._losses = message.term, {}
            # A late response from before a restart with a shortened log is no sign of life.
            if message.losses >= self._losses.get(message.sender, 0):
                self._losses[message.sender] = message.losses
                if type(message) is HeartbeatResponse:
                    self._arrived.add(message.sender)

    def check(self) -> None:
        """Check the entries that the process has appended in an event loop iteration.

        Raises:
            Violation: it has proposed a replacement against the rules.
        """
        node, now = self._replica.node, self._replica.components.ticker.ticks
        if node.role is Role.LEADER:
            if node.term != self._term:
                self._term, self._since, self._heard = node.term, {}, {}
            for member in node.conf_state.members():
                self._since.setdefault(member, now)
            for entry in node.log.slice(max(self._checked, node.log.applied) + 1, node.log.last_index + 1):
                if entry.kind is EntryKind.CONF_CHANGE and entry.term == node.term:
                    change = log_pb2.ConfChange.FromString(entry.data)
                    if change.HasField("replace"):
                        self._check_replacement(change.replace.old, now)
            self._heard.update(dict.fromkeys(self._arrived, now))
        self._arrived.clear()
        self._checked = node.log.last_index

    def _check_replacement(self, old: NodeId, now: int) -> None:
        node, membership = self._replica.node, self._replica.state.membership
        election, proposes = node.config.election_ticks, f"I33: {node.id:x} proposes to replace {old:x}"
        silent = 0 if old == node.id else now - self._heard.get(old, self._since[old])
        if silent + SLACK_TICKS < SILENT_ELECTIONS * election:
            raise Violation(f"{proposes} after {silent} ticks of silence")
        ago = {member: now - tick for member, tick in self._heard.items() if member != old}
        responsive = {node.id, *self._arrived, *(member for member in ago if ago[member] < election + SLACK_TICKS)}
        if not node.conf_state.has_quorum(responsive - {old}):
            raise Violation(f"{proposes}, although no majority of the others responds")
        for member in ago:
            if membership.lineage(member).promote and ago[member] + SLACK_TICKS < election:
                raise Violation(f"{proposes} while {member:x} rejoins")
