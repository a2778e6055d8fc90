"""Configurations: which members vote, what a majority is, and how members change (dissertation chapter 4).

Members change one at a time. Any majority before such a change overlaps with any majority after it, so two leaders
cannot be elected in one term (section 4.1). Joint consensus (section 4.3) is not implemented: etcd's API cannot ask for
it.
"""

from collections.abc import Callable, Collection, Container
from dataclasses import dataclass

NodeId = int
"""Raft ID of a member; 0 means none."""

NOBODY: NodeId = 0


class ChangeRefused(ValueError):
    """The change is not possible in this configuration."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfState:
    """The members of a cluster: voters, and learners that receive the log without voting.

    Methods that change members return the new configuration, or raise `ChangeRefused`.
    """

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...] = ()

    def members(self) -> tuple[NodeId, ...]:
        """Return all members that receive the log, sorted."""
        return tuple(sorted({*self.voters, *self.learners}))

    # Majorities

    def has_quorum(self, members: Container[NodeId]) -> bool:
        """Whether `members` include a majority of the voters."""
        # A loop instead of a generator expression: every read in a cluster of three calls this three times.
        count = 0
        for voter in self.voters:
            if voter in members:
                count += 1
        return count * 2 > len(self.voters)

    def committed_index(self, match: Callable[[NodeId], int]) -> int:
        """Return the highest index that a majority of the voters holds. `match` returns a voter's match index."""
        reached = sorted(map(match, self.voters))
        return reached[(len(reached) - 1) // 2]

    # Changes

    def add_voter(self, member: NodeId) -> ConfState:
        """Add a voter, or promote a learner."""
        if member in self.voters:
            raise ChangeRefused(f"{member:x} is a voter")
        return _sorted({*self.voters, member}, {*self.learners} - {member})

    def add_learner(self, member: NodeId) -> ConfState:
        """Add a member that receives the log but does not vote."""
        if member in self.members():
            raise ChangeRefused(f"{member:x} is a member")
        return _sorted(self.voters, {*self.learners, member})

    def remove(self, member: NodeId) -> ConfState:
        """Remove a member, unless it is the last voter."""
        if member not in self.members():
            raise ChangeRefused(f"{member:x} is not a member")
        if self.voters == (member,):
            raise ChangeRefused(f"{member:x} is the last voter")
        return _sorted({*self.voters} - {member}, {*self.learners} - {member})


def _sorted(voters: Collection[NodeId], learners: Collection[NodeId]) -> ConfState:
    return ConfState(voters=tuple(sorted(voters)), learners=tuple(sorted(learners)))


class ConfigurationHistory:
    """The current configuration and the earlier ones that the log still covers.

    A configuration takes effect when it is applied. A snapshot must contain the configuration at its own point in the
    log, because the member that installs it applies the later changes itself.

    Invariants:
    1. `_history` is ordered by index. Its first item is in force at the snapshot point, and its last item now.
    """

    def __init__(self, conf_state: ConfState, index: int) -> None:
        self.restore(conf_state, index)

    def restore(self, conf_state: ConfState, index: int) -> None:
        """Discard the history, and start again with the configuration of the snapshot at `index`."""
        self._history = [(index, conf_state)]
        self.current = conf_state

    def at(self, index: int) -> ConfState:
        """Return the configuration at an applied index that is not before the snapshot point."""
        return next(conf_state for start, conf_state in reversed(self._history) if start <= index)

    def apply(self, conf_state: ConfState, index: int) -> None:
        """Use the configuration of the entry at `index`."""
        self._history.append((index, conf_state))
        self.current = conf_state

    def compact(self, index: int) -> None:
        """Move the snapshot point to `index`."""
        while len(self._history) > 1:
            next_start, _ = self._history[1]
            if next_start > index:
                break
            del self._history[0]
