"""Each row of the table in docs/decisions/0043, on members that meet, restart and are kept. Time is virtual."""

import itertools
import os
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest
from google.protobuf.message import Message

from raftkv.backup.snapshot.snapshot_file import no_progress
from raftkv.pb import rpc_pb2
from raftkv.pb.members_pb2 import KeepHistoryRequest
from raftkv.server.datadir.restore import Plan, write_member
from raftkv.server.member.states import State
from raftkv.tools.simulation.deployment.datacenter import Datacenter
from raftkv.tools.simulation.deployment.profiles import PROFILES
from raftkv.tools.simulation.deployment.runbooks import configure, force, listing
from raftkv.tools.simulation.deployment.service import PUT, Service, serves
from raftkv.tools.simulation.machine import Machine
from raftkv.tools.simulation.options import Options
from raftkv.tools.simulation.scheduler import Scheduler
from scripts.histories_table import A, B, Meeting, Pair, Party, Relation, rows

URLS = ("http://a:2380", "http://b:2380")
FIRST_URL = "http://first:2380"
FIRST_FLAGS = replace(
    PROFILES["compose"].config,
    name="first",
    data_dir="/simulation/data",
    initial_advertise_peer_urls=(FIRST_URL,),
    initial_cluster=(("first", (FIRST_URL,)),),
    auto_rejoin=False,
)
"""The flags with which every history begins, so that all have one cluster ID."""


class Builder:
    """Builds the histories of a pair one after the other, so that they do not meet yet."""

    def __init__(self, datacenter: Datacenter) -> None:
        self._datacenter = datacenter
        self._service = Service(datacenter, [])

    def call(self, machine: Machine, method: str, request: Message) -> bytes:
        return self._service.call(method, request, machine)

    def build(self, pair: Pair) -> list[list[Machine]]:
        """Return the stopped machines of both sides."""
        (first, second), stop = pair.parties, self._datacenter.stop
        if pair.relation is Relation.SIBLINGS:
            root = self._found()
            copies = [self._copy(root, party, side) for side, party in enumerate(pair.parties)]
            stop(root)
            return [self._finish(self._force(copies[side]), pair.parties[side], side) for side in (A, B)]
        if pair.relation is Relation.UNRELATED:
            return [self._finish(self._begin(party, side), party, side) for side, party in enumerate(pair.parties)]
        parent = self._begin(first, A)
        copy = self._clone(parent)
        parents = self._finish(parent, first, A)
        if second.sees and not second.grown:
            copy = self._clone(parents[1])
        return [parents, self._finish(self._force(copy), second, B)]

    def _start(self, machine: Machine) -> Machine:
        self._datacenter.start(machine)
        self._datacenter.require(lambda: serves(machine), "a new member does not serve")
        return machine

    def _found(self) -> Machine:
        return self._start(self._datacenter.create(FIRST_FLAGS))

    def _begin(self, party: Party, side: int) -> Machine:
        """Return the only member of a new history, which serves."""
        founder = self._found()
        if party.origin == "founded":
            return founder
        if party.origin == "forced":
            copy = self._copy(founder, party, side)
            self._datacenter.stop(founder)
            return self._force(copy)
        self.call(founder, "/etcdserverpb.Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        restored = self._datacenter.create(FIRST_FLAGS)
        for path, data in founder.disk.synced_files(founder.data_dir.store).items():
            restored.disk.create(f"/saved/{os.path.basename(path)}", 0).write(0, data)
        self._datacenter.stop(founder)
        plan = Plan(path="/saved", segment_bytes=restored.options.segment_bytes)
        write_member(restored.disk, plan, restored.config, None, no_progress)
        return self._start(restored)

    def _add(self, machine: Machine, url: str, *, learner: bool) -> int:
        request = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=learner)
        response = self.call(machine, "/etcdserverpb.Cluster/MemberAdd", request)
        return rpc_pb2.MemberAddResponse.FromString(response).member.ID

    def _clone(self, machine: Machine) -> Machine:
        copy = self._datacenter.create(machine.config)
        copy.disk = machine.disk.image(f"copy {copy.number}")
        return copy

    def _copy(self, root: Machine, party: Party, side: int) -> Machine:
        """Return a copy of a sole member, from which `party` can be forced."""
        if party.grown or not party.sees:
            return self._clone(root)
        peer = self._add(root, URLS[1 - side], learner=True)
        copy = self._clone(root)
        self.call(root, "/etcdserverpb.Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=peer))
        return copy

    def _force(self, machine: Machine) -> Machine:
        force(self._datacenter, machine)
        return machine

    def _finish(self, machine: Machine, party: Party, side: int) -> list[Machine]:
        """Move a sole member to the URL of its side, let its history grow if it should, and stop it."""
        url, machines = URLS[side], [machine]
        update = rpc_pb2.MemberUpdateRequest(ID=machine.process.identity.member_id, peerURLs=[url])
        self.call(machine, "/etcdserverpb.Cluster/MemberUpdate", update)
        self._datacenter.stop(machine)
        machine.move(url)
        configure(machines, initial_advertise_peer_urls=(url,), initial_cluster=listing(machines))
        if party.grown:
            flags = replace(FIRST_FLAGS, name=f"added{side}", initial_advertise_peer_urls=(f"http://added{side}:2380",))
            machines.append(added := self._datacenter.create(flags))
            configure([added], initial_cluster=listing(machines), initial_cluster_state="existing")
            self._add(self._start(machine), added.url, learner=False)
            self._start(added)
            if party.sees:
                self._add(machine, URLS[1 - side], learner=True)
            self._datacenter.stop(*machines)
        return machines


@pytest.fixture
def datacenter(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Datacenter]:
    monkeypatch.setattr(Datacenter, "endanger", lambda self, machine: None)
    with closing(Datacenter(Options(seed=request.node.callspec.params["seed"]), Scheduler())) as datacenter:
        yield datacenter


def cases() -> Iterator[object]:
    """Yield one pair of each row, with varying origins. All others, and the other order of starts, are soak tests."""
    seeds = itertools.count()
    for number, row in enumerate(rows()):
        for (place, pair), last in itertools.product(enumerate(row), (A, B)):
            is_chosen = (place, last) == (number % len(row), number % 2)
            mark = pytest.mark.slow if is_chosen else pytest.mark.soak
            yield pytest.param(pair, last, next(seeds), marks=mark, id=f"{pair}+{'AB'[last]}-last")


def is_up(machines: list[Machine]) -> bool:
    return all(one.running is not None and one.running.state in (State.SERVING, State.SUPERSEDED) for one in machines)


@pytest.mark.parametrize(("pair", "last", "seed"), list(cases()))
def test_the_sides_that_serve_are_those_in_the_table(datacenter: Datacenter, pair: Pair, last: int, seed: int) -> None:
    builder = Builder(datacenter)
    sides = builder.build(pair)

    def restart(side: int) -> None:
        datacenter.stop(*sides[side])
        sides[side][0].states.clear()
        datacenter.start(*sides[side])
        datacenter.require(lambda: is_up(sides[side]), "a side does not start")

    def check(step: str) -> None:
        datacenter.run_for(3)
        datacenter.require(lambda: all(map(is_up, sides)), "a side is neither serving nor superseded")
        for side, machines in enumerate(sides):
            for machine in machines:
                accepts = datacenter.call(machine, PUT, rpc_pb2.PutRequest(key=b"a")) is not None
                assert accepts == (side in expected.serving), f"{'AB'[side]} after {step}"
            # The alert and doctor read the strangers.
            assert any(map(datacenter.strangers_of, machines)) == any(one.sees for one in pair.parties), step

    def check_restarts(step: str) -> None:
        check(step)
        for side in (A, B):
            restart(side)
            expected.start(side)
            check(f"{step} and a restart of {'AB'[side]}")
            assert side in expected.serving or State.SERVING not in sides[side][0].states

    restart(1 - last)
    restart(last)
    first, second = (machines[0].process.transport.authenticator for machines in sides)
    assert first.cluster_id == second.cluster_id
    assert [one.history.partition("-")[0] for one in (first, second)] == [one.origin for one in pair.parties]
    expected = Meeting(pair, (first.history, second.history))
    expected.start(last)
    check_restarts("the meeting")
    for _ in sides:
        assert expected.serving
        for side in {A, B} - {*expected.serving}:
            builder.call(sides[side][0], "/raftkvpb.Members/KeepHistory", KeepHistoryRequest())
            expected.keep(side)
            check_restarts(f"keeping {'AB'[side]}")
