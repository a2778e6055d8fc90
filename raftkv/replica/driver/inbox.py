"""What the network reports to Raft: messages, unreachable and dead peers, and the outcome of snapshot transfers.

Each input only changes memory and wakes the Ready loop. It is ignored once the member has stopped, and an error stops
the member.
"""

from collections.abc import Sequence

from raftkv import errors
from raftkv.raft import InstallSnapshot, Message, NodeId, RaftNode
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.wakeup import Wakeup


class Inbox:
    """Steps the Raft node with the input from other members."""

    def __init__(self, node: RaftNode, leadership: Leadership, fail_stop: FailStop, wakeup: Wakeup) -> None:
        """Create the inbox of a node.

        Args:
            node: the Raft node.
            leadership: records which peers are reachable.
            fail_stop: stops the member after an unexpected error.
            wakeup: wakes the Ready loop.
        """
        self._node = node
        self._leadership = leadership
        self._fail_stop = fail_stop
        self._wakeup = wakeup

    def receive(self, *messages: Message) -> None:
        """Process messages from a peer that arrived together."""
        self._fail_stop.run(self._step, messages)

    def _step(self, messages: Sequence[Message]) -> None:
        for message in messages:
            # Skip InstallSnapshot: `offer_snapshot` processes it once the snapshot's data has arrived.
            if not isinstance(message, InstallSnapshot):
                self._leadership.heard_from(message.sender)
                self._node.step(message)
        self._wakeup.set()

    def offer_snapshot(self, message: InstallSnapshot) -> bool:
        """Process the message of a snapshot that is complete on disk, and return whether Raft wants it installed.

        Raises:
            Stopped: this member has failed or is closed.
        """
        self._fail_stop.run(self._step_snapshot, message)
        if self._fail_stop.stopped:
            raise errors.Stopped
        return self._node.installing

    def _step_snapshot(self, message: InstallSnapshot) -> None:
        self._node.step(message)
        self._wakeup.set()

    def unreachable(self, peer: NodeId) -> None:
        """Report that messages to a peer are being lost."""
        self._leadership.lost_contact(peer)
        self._fail_stop.run(self._node.report_unreachable, peer)

    def down(self, peer: NodeId) -> None:
        """Report that a peer's stream has closed and that it refuses a new connection."""
        self._fail_stop.run(self._report_down, peer)

    def _report_down(self, peer: NodeId) -> None:
        self._node.report_down(peer)
        self._wakeup.set()

    def snapshot_sent(self, peer: NodeId, ok: bool) -> None:
        """Report how the transfer of a snapshot to a peer ended."""
        self._fail_stop.run(self._report_snapshot, peer, ok)

    def _report_snapshot(self, peer: NodeId, ok: bool) -> None:
        self._node.report_snapshot(peer, ok=ok)
        self._wakeup.set()
