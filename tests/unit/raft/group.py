"""A group of Raft nodes whose network is controlled by the test. Raft's rules are checked after every event."""

import itertools
import random
from collections.abc import Callable, Sequence
from typing import Any

from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    ChangeRefused,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    ProposalDropped,
    RaftConfig,
    RaftNode,
    ReadState,
    Ready,
    RequestVoteResponse,
    Role,
)


class Disk:
    """The durable state of a node. `entries` begins at index 1; a snapshot stands for those up to `snapshot_index`."""

    def __init__(self) -> None:
        self.snapshot_index = 0
        self.hard_state = HardState()
        self.entries: list[Entry] = []

    def persist(self, ready: Ready) -> None:
        if not ready.must_sync:
            # A new commit index alone is not written.
            return
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
        if ready.entries:
            self.entries = self.entries[: ready.entries[0].index - 1] + list(ready.entries)


def changed(conf: ConfState, data: bytes) -> ConfState:
    """Return the configuration after an entry.

    `+4` adds a voter, `~4` adds a learner, and `-4` removes a member. Changes that are refused have no effect.
    """
    kind, rest = data[:1], data[1:].decode()
    try:
        return {b"+": conf.add_voter, b"~": conf.add_learner, b"-": conf.remove}[kind](int(rest))
    except ChangeRefused:
        return conf


class Group:
    """Nodes 1 to `size`, and `spare` more that are not members at first. Messages wait in `network` until they are
    delivered.

    After every event, the properties of figure 3.2 of the dissertation are checked: election safety, leader
    append-only, log matching, leader completeness and state machine safety. In addition, no commit may be forgotten,
    and no read index may be stale. An entry counts as committed as soon as any node says so, even before it is applied:
    a majority must then have it on disk.
    """

    def __init__(self, size: int, seed: int = 0, *, spare: int = 0, **config: int | bool) -> None:
        self.conf_state = ConfState(voters=tuple(range(1, size + 1)))
        self.random = random.Random(seed)
        self.settings: dict[str, Any] = config
        self.committed: list[Entry] = []
        self.disks = {node: Disk() for node in range(1, size + spare + 1)}
        self.nodes = {node: self._start(node) for node in self.disks}
        self.unsynced: dict[int, list[Ready]] = {node: [] for node in self.nodes}
        self.network: list[Message] = []
        self.applied: dict[int, list[Entry]] = {node: [] for node in self.nodes}
        self.committed_in: list[int] = []
        """Term in which each entry was committed. The first node to know of a commit is the leader."""
        self.commits: dict[int, int] = dict.fromkeys(self.nodes, 0)
        self.leaders: dict[int, int] = {}
        self.leader_logs: dict[int, list[Entry]] = {}
        self._matched_logs: dict[int, list[Entry]] = {}
        """The log of each node when it was last compared with the others."""
        self.reads: dict[bytes, int] = {}
        self.answers: list[tuple[int, ReadState]] = []
        self.votes: dict[tuple[int, int], int] = {}
        self.acknowledged: dict[tuple[int, int], list[Entry]] = {}
        self.on_send: Callable[[Message], None] = lambda message: None

    def _start(self, node: int) -> RaftNode:
        disk = self.disks[node]
        config = RaftConfig(id=node, random=random.Random(self.random.random()), **self.settings)
        index = disk.snapshot_index
        return RaftNode(
            config,
            self.conf_at(index),
            disk.hard_state,
            disk.entries[index:],
            snapshot_index=index,
            snapshot_term=disk.entries[index - 1].term if index else 0,
            applied=index,
            added_voter=lambda data: int(data[1:]) if data[:1] == b"+" else 0,
        )

    def conf_at(self, index: int) -> ConfState:
        """Return the configuration after the committed entries up to an index."""
        conf = self.conf_state
        for entry in self.committed[:index]:
            if entry.kind is EntryKind.CONF_CHANGE:
                conf = changed(conf, entry.data)
        return conf

    def members(self) -> dict[int, RaftNode]:
        """Return the nodes that are members according to all committed entries."""
        return {node: self.nodes[node] for node in self.conf_at(len(self.committed)).members()}

    # Events

    def tick(self, node: int) -> None:
        self.nodes[node].tick()
        self.take(node)

    def deliver(self, message: Message) -> None:
        self.nodes[message.to].step(message)
        self.take(message.to)

    def take(self, node: int) -> None:
        """Process the output of a node: send messages and apply entries. Writes wait for `sync`."""
        core = self.nodes[node]
        # Before the Readys, as in `ReadyLoop`.
        self._send(core.take_messages())
        while core.has_ready():
            ready = core.ready()
            self._send(ready.messages)
            self.unsynced[node].append(ready)
            if ready.snapshot is not None:
                assert ready.snapshot.conf_state == self.conf_at(ready.snapshot.index), (
                    "the configuration of the snapshot is not that of its index"
                )
                self.applied[node] = self.committed[: ready.snapshot.index]
            # Checked before a configuration is applied, because these entries were committed under the previous one.
            self._check_committed(core)
            self._apply(node, ready)
            for state in ready.read_states:
                self._answer(node, state)
        self.check(core)

    def sync(self, node: int, count: int | None = None) -> None:
        """Complete the oldest `count` writes, by default all, and send the messages that waited for them."""
        waiting = self.unsynced[node]
        if not waiting:
            return
        for _ in range(len(waiting) if count is None else min(count, len(waiting))):
            ready = waiting.pop(0)
            if ready.snapshot is not None:
                self.disks[node].snapshot_index = ready.snapshot.index
                self.disks[node].entries = self.committed[: ready.snapshot.index]
            self.disks[node].persist(ready)
            self._check_acknowledged(node)
            self.nodes[node].advance(ready)
            self._send(ready.messages_after_persist)
        self.take(node)

    def compact(self, node: int, index: int) -> None:
        """Compact the log up to `index`, which has been applied, into a snapshot."""
        self.disks[node].snapshot_index = max(index, self.disks[node].snapshot_index)
        self.nodes[node].compact(index)
        self.check(self.nodes[node])

    def report_snapshots(self) -> None:
        """Report the snapshots that are no longer in transit to their leaders as failed."""
        in_transit = {(m.sender, m.to) for m in self.network if isinstance(m, InstallSnapshot)}
        for node, peer in itertools.permutations(self.nodes, 2):
            if (node, peer) not in in_transit:
                self.nodes[node].report_snapshot(peer, ok=False)

    def log(self, node: RaftNode) -> list[Entry]:
        """Return the whole log of a node, including the entries that its snapshot stands for."""
        index = node.log.snapshot_index
        assert not index or node.log.snapshot_term == self.committed[index - 1].term, (
            "the snapshot does not match the committed entries"
        )
        return self.committed[:index] + node.log.slice(index + 1, node.log.last_index + 1)

    def crash(self, node: int) -> None:
        """Restart a node without its unfinished writes. Its state machine also restarts from the snapshot."""
        self.unsynced[node].clear()
        self.applied[node] = self.committed[: self.disks[node].snapshot_index]
        self.leader_logs = {term: log for term, log in self.leader_logs.items() if self.leaders[term] != node}
        self.nodes[node] = self._start(node)
        self.commits[node] = self.disks[node].snapshot_index
        self.take(node)

    def read(self, node: int, context: bytes) -> None:
        self.reads[context] = len(self.committed)
        self.nodes[node].read_index(context)
        self.take(node)

    def settle(self, drop: Callable[[Message], bool] = lambda message: False) -> None:
        """Sync and deliver until no message is left. Messages for which `drop` returns true are lost."""
        for _ in range(10_000):
            for node in self.nodes:
                self.sync(node)
            if not self.network:
                return
            message = self.network.pop(0)
            if not drop(message):
                self.deliver(message)
        raise AssertionError("the nodes never stop sending messages")

    def elect(self, node: int) -> None:
        """Make this node the leader."""
        self.nodes[node].campaign()
        self.take(node)
        self.settle()
        assert self.nodes[node].role is Role.LEADER

    def recover(self) -> None:
        """Check liveness after all faults have ended: within a limited number of ticks, all members follow one leader,
        its whole log is committed without any new proposal, a read is answered, and a proposal is applied everywhere.
        """
        steps = iter((self._read_at, self._propose_at))
        due = next(steps)
        for _ in range(200):
            # The others ignore removed nodes, so these need not tick.
            for node in self.members():
                self.tick(node)
            self.settle()
            self.report_snapshots()
            leader = self.leader()
            if leader is None or any(node.leader != leader.id for node in self.members().values()):
                continue
            if due(leader):
                step = next(steps, None)
                if step is None:
                    return
                due = step
        states = [(node.id, node.role, node.term, node.log.commit) for node in self.nodes.values()]
        raise AssertionError(f"the group does not recover: {due.__name__}, {states}")

    def _read_at(self, leader: RaftNode) -> bool:
        context = b"recovered %d" % len(self.reads)
        self.read(leader.id, context)
        self.settle()
        answered = any(state.context == context for _, state in self.answers)
        return answered and all(node.log.commit == leader.log.last_index for node in self.members().values())

    def _propose_at(self, leader: RaftNode) -> bool:
        data = b"recovered %d" % leader.log.last_index
        try:
            leader.propose([data])
        except ProposalDropped:
            return False  # a leadership transfer is in progress, and will time out
        self.take(leader.id)
        self.settle()
        return all(self.applied[node][-1].data == data for node in self.members())

    def leader(self) -> RaftNode | None:
        """Return the leader of the newest term, if there is one."""
        leading = [node for node in self.nodes.values() if node.role is Role.LEADER]
        return max(leading, key=lambda node: node.term, default=None)

    # Checks

    def _send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self.on_send(message)
            self._check_vote(message)
            self._check_announced(message)
            self._note_acknowledgement(message)
            if isinstance(message, AppendEntriesResponse | HeartbeatResponse):
                assert message.term <= self.disks[message.sender].hard_state.term, (
                    f"{message} was sent before its term was durable"
                )
            self.network.append(message)

    def _check_vote(self, message: Message) -> None:
        if isinstance(message, RequestVoteResponse) and message.granted and not message.pre_vote:
            key = (message.sender, message.term)
            assert self.votes.setdefault(key, message.to) == message.to, f"{message.sender} voted twice: {key}"
            assert self.disks[message.sender].hard_state.term >= message.term, "a vote was sent before it was durable"

    def _check_announced(self, message: Message) -> None:
        """Check that a leader has persisted each committed membership change that it announces."""
        if isinstance(message, AppendEntries | Heartbeat):
            disk = self.disks[message.sender]
            known = max(disk.hard_state.commit, disk.snapshot_index)
            if message.commit <= known:
                return
            announced = self.log(self.nodes[message.sender])[known : message.commit]
            assert all(entry.kind is not EntryKind.CONF_CHANGE for entry in announced), (
                f"{message} announces a membership change that is not durable"
            )

    def _note_acknowledgement(self, message: Message) -> None:
        if isinstance(message, AppendEntriesResponse) and not message.rejected:
            durable = self.disks[message.sender].entries
            assert message.index <= len(durable), f"{message} was sent before its entries were durable"
            key = (message.sender, message.term)
            if message.index > len(self.acknowledged.get(key, ())):
                self.acknowledged[key] = durable[: message.index]

    def _check_acknowledged(self, node: int) -> None:
        """A follower keeps the entries that it has acknowledged to a leader for as long as that leader's term lasts."""
        disk = self.disks[node]
        kept = self.acknowledged.get((node, disk.hard_state.term), [])
        assert disk.entries[: len(kept)] == kept, f"{node} dropped entries it had acknowledged"

    def _apply(self, node: int, ready: Ready) -> None:
        durable = self.disks[node].entries
        for entry in ready.committed:
            log = self.applied[node]
            assert entry.index == len(log) + 1, f"{node} applied {entry.index} after {len(log)}"
            if durable[entry.index - 1 : entry.index] != [entry]:
                assert entry.kind is EntryKind.NORMAL, f"{node} applied {entry} before it was durable"
                assert entry.term in {one.term for one in durable}, f"{node} applied {entry} of a term that it lacks"
                assert not self.nodes[node].installing, f"{node} applied {entry} before its snapshot was durable"
            assert self.committed[entry.index - 1 : entry.index] in ([], [entry]), (
                f"state machines differ at {entry.index}"
            )
            log.append(entry)
            if entry.kind is EntryKind.CONF_CHANGE:
                core = self.nodes[node]
                core.apply_conf_state(changed(core.conf_state, entry.data), entry.index)
        if ready.committed:
            self.nodes[node].applied_to(ready.committed[-1].index)

    def _check_committed(self, node: RaftNode) -> None:
        if node.log.commit == self.commits[node.id]:
            return
        for entry in self.log(node)[self.commits[node.id] : node.log.commit]:
            if entry.index <= len(self.committed):
                assert self.committed[entry.index - 1] == entry, f"{node.id} committed a different entry: {entry}"
            else:
                self._check_quorum_holds(entry, node.conf_state)
                self.committed.append(entry)
                self.committed_in.append(node.term)
        self.commits[node.id] = node.log.commit

    def _check_quorum_holds(self, entry: Entry, conf: ConfState) -> None:
        holders = {
            node
            for node, disk in self.disks.items()
            if len(disk.entries) >= entry.index and disk.entries[entry.index - 1] == entry
        }
        assert conf.has_quorum(holders), f"{entry} was committed with durable copies at {holders} of {conf}"

    def _answer(self, node: int, state: ReadState) -> None:
        self.answers.append((node, state))
        assert state.index >= self.reads[state.context], f"stale read: {state} at {self.reads[state.context]}"

    def check(self, node: RaftNode) -> None:
        """Check a node after an event, which cannot have changed the others."""
        self._check_committed(node)
        log = self.log(node)
        if node.role is Role.LEADER:
            self._check_leader(node, log)
        if log != self._matched_logs.get(node.id):
            self._check_log_matching(log)
            self._matched_logs[node.id] = log

    def _check_leader(self, node: RaftNode, log: list[Entry]) -> None:
        known = self.leaders.setdefault(node.term, node.id)
        assert known == node.id, f"two leaders in term {node.term}: {known} and {node.id}"
        before = self.leader_logs.get(node.term)
        if before is None:
            state = self.disks[node.id].hard_state
            assert (state.term, state.voted_for) == (node.term, node.id), (
                f"the vote of {node.id} for itself is not durable"
            )
            # A leader elected by delayed votes may lack entries committed in later terms. No node follows it.
            needed = sum(term < node.term for term in self.committed_in)
            assert log[:needed] == self.committed[:needed], f"leader {node.id} lacks committed entries"
        else:
            assert log[: len(before)] == before, f"leader {node.id} changed its log"
        self.leader_logs[node.term] = log

    def _check_log_matching(self, log: list[Entry]) -> None:
        for other in map(self.log, self.nodes.values()):
            for index in range(min(len(log), len(other)) - 1, -1, -1):
                if log[index].term == other[index].term:
                    assert log[: index + 1] == other[: index + 1], "logs with an equal entry differ before it"
                    break
