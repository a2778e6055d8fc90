"""Raft on random walks that are much longer than those of hypothesis, and focus on what usually breaks implementations.

A walk is determined by its number: which kinds of steps occur and how often (most walks omit many of them), the order
of messages, and which disks are slow. Partitions delay messages instead of losing them, and some messages are delivered
again much later. A failure shows the number of the walk and its last steps. `Walk(NUMBER).run()` repeats it.

Guarantees: safe-membership.
"""

import random
from collections.abc import Callable
from contextlib import suppress

import pytest

from raftkv.raft import AppendEntries, Message, ProposalDropped, RequestVote, RequestVoteResponse, Role
from tests.unit.raft.group import Group

WALKS = 300
STEPS = 150
ELECTION_TICKS = 4


class Walk:
    """One random history of a group. `Group` checks the rules of Raft after every step."""

    def __init__(self, number: int) -> None:
        self.random = rng = random.Random(number)
        # Every second walk has membership changes.
        self.spare = 2 * (number % 2)
        self.group = Group(
            rng.choice((3, 3, 5)),
            number,
            spare=self.spare,
            election_ticks=ELECTION_TICKS,
            max_inflight_messages=rng.choice((1, 3, 256)),
            max_inflight_bytes=rng.choice((16, 1 << 20)),
            max_uncommitted_bytes=rng.choice((64, 1 << 20)),
            # Either one entry per append, or all available entries.
            max_message_bytes=rng.choice((-1, 1 << 20)),
            check_quorum=rng.random() < 0.5,
            pre_vote=rng.random() < 0.5,
        )
        self.group.on_send = self.keep_message
        self.kept: list[Message] = []
        self.side = dict.fromkeys(self.group.nodes, 0)
        self.slow = {node for node in self.group.nodes if rng.random() < 0.3}
        self.in_order = rng.random() < 0.5
        self.count = 0
        self.trace: list[object] = []
        weights = {
            **{step: rng.choice((5, 20)) for step in (self.deliver, self.sync)},
            **{step: rng.choice((1, 5)) for step in (self.propose, self.elect, self.talk_in_pair)},
            **{
                step: rng.choice((0, 1, 3)) for step in (self.tick, self.read, self.crash, self.drop, self.deliver_late)
            },
            **{
                step: rng.choice((0, 1, 3))
                for step in (self.partition, self.heal, self.transfer, self.append_from_any_index, self.replace_leader)
            },
            self.compact: rng.choice((0, 0, 6)),
            self.reconfigure: 8 if self.spare else 0,
            self.extend_log: 8 if number % 3 == 0 else 0,
        }
        self.steps: list[Callable[[], None]] = list(weights)
        self.weights = list(weights.values())

    def run(self) -> None:
        for step in self.random.choices(self.steps, self.weights, k=STEPS):
            self.trace.append(step.__name__)
            step()
        self.trace.append("recover")
        self.group.recover()

    def keep_message(self, message: Message) -> None:
        if self.random.random() < 0.2:
            self.kept.append(message)

    def any_node(self) -> int:
        return self.random.randrange(len(self.group.nodes)) + 1

    def passes(self, message: Message) -> bool:
        return self.side[message.sender] == self.side[message.to]

    # Steps

    def deliver(self) -> None:
        network = self.group.network
        places = [place for place, message in enumerate(network) if self.passes(message)]
        if places:
            message = network.pop(places[0] if self.in_order else self.random.choice(places))
            self.trace.append(message)
            self.group.deliver(message)

    def drop(self) -> None:
        if self.group.network:
            self.group.network.pop(self.random.randrange(len(self.group.network)))

    def deliver_late(self) -> None:
        """Deliver a message again, or one that was dropped."""
        if self.kept:
            message = self.kept.pop(self.random.randrange(len(self.kept)))
            self.trace.append(message)
            self.group.deliver(message)

    def sync(self) -> None:
        node = self.any_node()
        if node not in self.slow or self.random.random() < 0.2:
            self.trace.append(node)
            self.group.sync(node, self.random.choice((1, None)))

    def tick(self) -> None:
        node = self.any_node()
        for _ in range(self.random.randint(1, ELECTION_TICKS)):
            self.group.tick(node)

    def leader(self) -> int:
        """Return a node that considers itself the leader, even if it is stale, or any node if there is none."""
        leaders = [node for node, core in self.group.nodes.items() if core.role is Role.LEADER]
        return self.random.choice(leaders) if leaders else self.any_node()

    def propose(self) -> None:
        node = self.leader()
        self.count += 1
        self.trace.append(node)
        with suppress(ProposalDropped):
            self.group.nodes[node].propose([b"%04d" % self.count])
        self.group.take(node)

    def extend_log(self) -> None:
        """Let a node campaign, and get some of the entries that follow its log on another disk, as during a repair."""
        node, other = self.any_node(), self.any_node()
        core, disk = self.group.nodes[node], self.group.disks[other]
        last = core.log.last_index
        if not core.config.pre_vote or not disk.snapshot_index <= last < len(disk.entries):
            return
        term, entries = disk.entries[last - 1].term if last else 0, disk.entries[last:][: self.random.choice((1, 100))]
        message = AppendEntries(other, node, disk.hard_state.term, last, term, entries, disk.hard_state.commit, True)
        self.trace.append(message)
        core.campaign()
        core.extend_log(message)
        self.group.take(node)

    def reconfigure(self) -> None:
        """Let the leader propose a random membership change, whether it makes sense or not."""
        leader = self.leader()
        data = self.random.choice((b"+%d", b"~%d", b"-%d")) % self.any_node()
        self.trace.append((leader, data))
        with suppress(ProposalDropped):
            self.group.nodes[leader].propose_conf_change(data)
        self.group.take(leader)

    def read(self, node: int = 0) -> None:
        node = node or self.leader()
        self.count += 1
        self.trace.append(node)
        with suppress(ProposalDropped):
            self.group.read(node, b"%d" % self.count)

    def crash(self) -> None:
        node = self.any_node()
        self.trace.append(node)
        self.group.crash(node)

    def compact(self) -> None:
        """Compact the log of every node as far as possible, and report lost snapshots to the leaders."""
        for node, core in self.group.nodes.items():
            if not any(ready.snapshot for ready in self.group.unsynced[node]):
                self.group.compact(node, min(core.log.applied, self.group.disks[node].hard_state.commit))
        self.group.report_snapshots()

    def transfer(self) -> None:
        for node, core in self.group.nodes.items():
            core.transfer_leader(self.any_node())
            self.group.take(node)

    def partition(self) -> None:
        for node in self.side:
            self.side[node] = self.random.randrange(2)

    def heal(self) -> None:
        self.side = dict.fromkeys(self.side, 0)

    def talk_in_pair(self) -> None:
        """Two nodes exchange messages only with each other."""
        pair = {self.any_node(), self.any_node()}
        for _ in range(self.random.randint(1, 8)):
            between = [message for message in self.group.network if {message.sender, message.to} == pair]
            if between:
                self.trace.append(between[0])
                self.group.network.remove(between[0])
                self.group.deliver(between[0])
            for node in sorted(pair):
                self.group.sync(node, self.random.choice((0, 1, None)))

    def elect(self, candidate: int = 0) -> None:
        """A node campaigns after the nodes that it can reach have not heard from a leader for an election timeout. Only
        messages of this election are delivered."""
        candidate = candidate or self.any_node()
        self.trace.append(candidate)
        reached = [node for node, side in self.side.items() if side == self.side[candidate]]
        for node in reached:
            if self.group.nodes[node].role is not Role.LEADER:
                for _ in range(ELECTION_TICKS):
                    self.group.tick(node)
        self.group.nodes[candidate].campaign()
        self.group.take(candidate)
        for _ in range(6):
            for node in reached:
                self.group.sync(node)
            for message in list(self.group.network):
                if isinstance(message, RequestVote | RequestVoteResponse) and self.passes(message):
                    self.group.network.remove(message)
                    self.group.deliver(message)

    def replace_leader(self) -> None:
        """The others elect a new leader and continue. The old leader gets a read request, and then receives older
        messages."""
        old = self.leader()
        others = [node for node in self.group.nodes if node != old]
        self.read(old)
        for _ in range(self.random.randint(0, 4)):
            self.deliver()
        self.side = {node: int(node == old) for node in self.side}
        self.elect(self.random.choice(others))
        self.propose()
        for _ in range(self.random.randint(0, 20)):
            self.deliver()
            self.sync()
        self.read(old)
        self.heal()
        self.deliver()

    def append_from_any_index(self) -> None:
        """Send an append that is allowed by figure 3.1 of the dissertation, although this implementation would start it
        at another index."""
        leader = self.group.nodes[self.leader()]
        to = self.any_node()
        if leader.role is Role.LEADER and to != leader.id:
            prev = self.random.randint(leader.log.snapshot_index, leader.log.last_index)
            entries = leader.log.slice(prev + 1, prev + 1 + self.random.randint(0, 2))
            term = leader.log.term(prev)
            assert term is not None
            message = AppendEntries(leader.id, to, leader.term, prev, term, entries, leader.log.commit)
            self.group.network.insert(0, message)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, WALKS, 100))
def test_walks(first: int) -> None:
    for number in range(first, first + 100):
        walk = Walk(number)
        try:
            walk.run()
        except Exception as error:
            error.add_note(f"walk {number}, last steps: {' '.join(map(str, walk.trace[-60:]))}")
            raise
