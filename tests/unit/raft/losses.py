"""Steps for tests in which nodes lose the end of their logs."""

from dataclasses import replace

from raftkv.raft import Role
from tests.unit.raft.group import Group


def lose(group: Group, node: int, kept: int = 1, *, commit: int | None = None) -> None:
    """Restart a node as recovering, with only its first `kept` entries, of which at most `commit` are committed."""
    disk = group.disks[node]
    state = disk.hard_state
    disk.entries = disk.entries[:kept]
    commit = min(state.commit, kept if commit is None else commit)
    disk.hard_state = replace(state, commit=commit, losses=state.losses + 1, recovering=True)
    group.acknowledged = {key: entries for key, entries in group.acknowledged.items() if key[0] != node}
    group.crash(node)


def accept_loss(group: Group, node: int) -> None:
    """Restart a recovering node as `raftkv wal accept-loss` leaves it."""
    group.disks[node].hard_state = replace(group.disks[node].hard_state, recovering=False)
    group.crash(node)


def campaign(group: Group, node: int, *, absent: int = 0) -> Role:
    """Let a node campaign without the node `absent`, and return its role afterwards."""
    group.nodes[node].campaign()
    group.take(node)
    group.settle(lambda message: absent in (message.to, message.sender))
    return group.nodes[node].role
