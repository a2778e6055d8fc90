"""Member changes during a run, and a model of the membership that follows from the log.

The operator grows the cluster by two voters, most of them through learners, and shrinks it again by removing random
members, often the leader. Added members get new machines, so that after a long run none of the initial members may be
left. In some runs it also moves members to other addresses.
"""

import asyncio
import random
from collections.abc import Mapping, Sequence
from itertools import count, islice

from google.protobuf.message import Message

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind, NodeId
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import ADDRESS_CHANGES
from raftkv.testing.checkers.violation import Violation

_CLUSTER = "/etcdserverpb.Cluster/"
_ENDPOINT = -271
GROWTH = 2
"""Number of voters that are added before the cluster shrinks again."""
PAUSE_SECONDS = 1.0
CONCURRENT_CHANGES = 0.3
"""Probability that two changes are requested at the same time."""
MOVES = 0.5
"""Probability that a change moves a member to another peer URL, in runs with `address-changes`."""
SETTLE_SECONDS = 8.0
"""Time after which a change with an unknown outcome can no longer take effect."""

type Members = Sequence[rpc_pb2.Member]


class Operator:
    """A simulated operator that changes the membership until `stop`, and then waits until all members have machines.

    It knows only what the cluster tells it: after a change with an unknown outcome it lists the members again.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._rng = random.Random(f"{cluster.options.seed}/operator")
        self._caller = cluster.caller(_ENDPOINT)
        self._growing = True
        self._stopping = self._done = False
        self._moves = ADDRESS_CHANGES in cluster.options.faults
        self._new_urls = (f"http://moved{number}:2380" for number in count())
        self._newest: dict[int, tuple[int, str]] = {}
        """By machine, the newest applied member list that names it: the log index of that list, and the URL."""
        self.changes = 0
        """Number of changes that were acknowledged."""

    def stop(self) -> None:
        """Request no more changes."""
        self._stopping = True

    async def run(self) -> None:
        """Change members until `stop`."""
        if self._moves:
            self._keep_moving_machines()
        while not self._stopping:
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_SECONDS))
            members = await self._running_members()
            if members is not None:
                # Sometimes request two changes at once, to check that the leader serialises them.
                changes = 2 if self._rng.random() < CONCURRENT_CHANGES else 1
                await asyncio.gather(*(self._change(members, number) for number in range(changes)))
        await asyncio.sleep(SETTLE_SECONDS)
        while await self._running_members() is None:
            await asyncio.sleep(PAUSE_SECONDS)
        self._done = True

    async def _call(self, method: str, request: Message, *, timeout: float = 6.0) -> bytes | None:
        """Call any member, and count successful changes. Return None if the call failed."""
        number = self._cluster.any_member(self._rng)
        response = await self._caller.try_call(number, _CLUSTER + method, request.SerializeToString(), timeout)
        self.changes += response is not None and method != "MemberList"
        return response

    # Starting added members

    async def _running_members(self) -> Members | None:
        """Return the members if all of them have a machine. Otherwise start one that has none."""
        members = await self._list(linearizable=True)
        if members is not None:
            return None if await self._start_added(members) else members
        # The linearizable list may have failed because the quorum needs an added member that has not started. Look for
        # it in the local lists of the members, one of which may have applied the change.
        for _ in self._cluster.in_service:
            known = await self._list(linearizable=False)
            if known is not None and await self._start_added(known):
                break
        return None

    async def _list(self, *, linearizable: bool) -> Members | None:
        request = rpc_pb2.MemberListRequest(linearizable=linearizable)
        listed = await self._call("MemberList", request, timeout=2.0)
        return None if listed is None else rpc_pb2.MemberListResponse.FromString(listed).members

    async def _start_added(self, members: Members) -> bool:
        """Start a member that has no machine yet. Return whether there was one."""
        added = next(filter(self._cluster.needs_machine, members), None)
        if added is None:
            return False
        promoted = added.isLearner and self._rng.random() < 0.5 and await self._promote(added.ID)
        if added.ID in self._cluster.members:
            return True
        if promoted:
            self._cluster.fail(f"I10: learner {added.ID:x} was promoted, but never started")
        # Like a joining member, ignore the lists of members that lag.
        lists = (process.known_members() for process in self._cluster.processes())
        informed = [known for known in lists if any(member.ID == added.ID for member in known.members)]
        if informed:
            self._cluster.join(added.ID, self._rng.choice(informed))
        return True

    def start_added_members(self) -> None:
        """Start all members that have no machine, now and once a second until `run` returns."""
        for process in self._cluster.processes():
            known = process.known_members()
            for member in known.members:
                if self._cluster.needs_machine(member):
                    self._cluster.join(member.ID, known)
        if not self._done:
            self._cluster.scheduler.after(1.0, self.start_added_members)

    # Moving members

    async def _move(self, member: NodeId) -> None:
        request = rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=[next(self._new_urls)])
        if await self._call("MemberUpdate", request) is not None:
            self._cluster.scheduler.after(0.0, self._move_machines)

    def _keep_moving_machines(self) -> None:
        """Move machines periodically until the run ends, to complete address changes whose outcome was unknown."""
        self._cluster.scheduler.after(0.0, self._move_machines)
        self._cluster.scheduler.after(PAUSE_SECONDS, self._keep_moving_machines)

    def _move_machines(self) -> None:
        """Give every machine the newest address that any member list has for it.

        That includes a removed member: if a lost tail takes the removal away, its vote is needed again. Some machines
        restart for the move, and others keep running, as when a DNS record changes.
        """
        cluster = self._cluster
        for membership in (process.replica.state.membership for process in cluster.processes()):
            for one in membership.members:
                number = cluster.members.get(one.ID)
                if number is None:
                    continue
                newest_change, _ = self._newest.get(number, (0, ""))
                if membership.changed_at > newest_change:
                    self._newest[number] = membership.changed_at, one.peerURLs[0]
        for number, (_, url) in sorted(self._newest.items()):
            machine = cluster.machines[number]
            if url != machine.url:
                machine.move(url)
                if machine.process is not None and not self._stopping and self._rng.random() < 0.7:
                    cluster.kill_and_restart(number, self._rng.random())
            if self._stopping and machine.running is not None and machine.running.waits_with_old_url():
                # A member without data is identified by its URL. Correct the flags, as its log advises.
                cluster.kill_and_restart(number, 0.0)

    # Changing members

    async def _change(self, members: Members, number: int) -> None:
        """Make a random change. `number` is its position among the changes requested at the same time."""
        voters = [member.ID for member in members if not member.isLearner]
        learners = [member.ID for member in members if member.isLearner]
        least = self._cluster.options.nodes
        if len(voters) >= least + GROWTH:
            self._growing = False
        elif len(voters) <= least:
            self._growing = True
        if self._moves and self._rng.random() < MOVES:
            await self._move(self._choose_victim([*learners, *voters]))
        elif learners and self._rng.random() < 0.9:
            await self._promote(learners[0])
        elif self._growing and not learners:
            # The URL is reused until the list of members shows that an earlier attempt succeeded.
            taken = {url for member in members for url in member.peerURLs}
            # Avoid the URLs of all machines: the process of a removed member may still be waiting to join, and would
            # take the new member's ID if it had the same URL.
            taken.update(machine.url for machine in self._cluster.machines)
            urls = (f"http://m{machine}:2380" for machine in count(len(self._cluster.machines)))
            free = islice((url for url in urls if url not in taken), number, None)
            learner = self._rng.random() < (0.4 if number else 0.8)
            await self._call("MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[next(free)], isLearner=learner))
        else:
            victim = self._choose_victim([*learners, *voters])
            await self._call("MemberRemove", rpc_pb2.MemberRemoveRequest(ID=victim))

    async def _promote(self, member: NodeId) -> bool:
        return await self._call("MemberPromote", rpc_pb2.MemberPromoteRequest(ID=member)) is not None

    def _choose_victim(self, members: Sequence[NodeId]) -> NodeId:
        leader = self._cluster.leader()
        if leader is not None and self._rng.random() < 0.5:
            return leader.replica.node.id
        return self._rng.choice(members)


class MembershipModel:
    """The members that follow from the log; a model of `raftkv.replica.state.membership`."""

    def __init__(self, initial_members: Mapping[NodeId, Sequence[str]]) -> None:
        """`initial_members` maps IDs to peer URLs."""
        self.voters = set(initial_members)
        self.learners: set[NodeId] = set()
        self.owed_a_vote: set[NodeId] = set()
        """Members that have replaced a voter and so must be promoted. They stay here after a promotion or removal."""
        self.removed: set[NodeId] = set()
        self.urls = {member: frozenset(urls) for member, urls in initial_members.items()}

    def apply(self, entry: Entry) -> None:
        """Apply the next entry of the log. An impossible change has no effect.

        Raises:
            Violation: The ID of an added member was used before.
        """
        if entry.kind is not EntryKind.CONF_CHANGE or not entry.data:
            return
        change = log_pb2.ConfChange.FromString(entry.data)
        kind = change.WhichOneof("change")
        if kind == "add":
            self._add(change.add, entry.index)
        elif kind == "promote" and change.promote in self.learners:
            self.learners.discard(change.promote)
            self.voters.add(change.promote)
        elif kind == "remove" and self.voters != {change.remove} and change.remove in self.voters | self.learners:
            self.voters.discard(change.remove)
            self.learners.discard(change.remove)
            del self.urls[change.remove]
            self.removed.add(change.remove)
        elif kind == "update" and change.update.ID in self.urls:
            self._take_urls(change.update)
        elif kind == "replace" and change.replace.old in self.urls:
            old, urls = change.replace.old, self.urls.pop(change.replace.old)
            if old in self.voters | self.owed_a_vote:
                self.owed_a_vote.add(change.replace.new)
            self.voters.discard(old)
            self.learners.discard(old)
            self.removed.add(old)
            self._add(rpc_pb2.Member(ID=change.replace.new, peerURLs=urls, isLearner=True), entry.index)

    def _add(self, member: rpc_pb2.Member, index: int) -> None:
        if member.ID in self.voters | self.learners | self.removed:
            raise Violation(f"I10: entry {index} reuses the member ID {member.ID:x}")
        if self._take_urls(member):
            (self.learners if member.isLearner else self.voters).add(member.ID)

    def _take_urls(self, member: rpc_pb2.Member) -> bool:
        """Give a member its URLs. Return False if another member has one of them."""
        urls = frozenset(member.peerURLs)
        if any(urls & taken for other, taken in self.urls.items() if other != member.ID):
            return False
        self.urls[member.ID] = urls
        return True
