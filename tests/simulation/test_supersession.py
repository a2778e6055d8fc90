"""When a history is superseded and when it is not, and what stands still meanwhile. Time is virtual.

Guarantees: one-history.
"""

import fnmatch
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import Role
from raftkv.server.config import Config
from raftkv.server.datadir import markers
from raftkv.server.member.peer_port import PeerPort, ReplicaCalls
from raftkv.server.member.states import State
from raftkv.simulation.deployment.datacenter import Datacenter
from raftkv.simulation.deployment.profiles import PROFILES
from raftkv.simulation.deployment.runbooks import Deployment, configure, force, restore_snapshot, return_to, snapshot_of
from raftkv.simulation.deployment.service import Service, serves
from raftkv.simulation.options import Options
from raftkv.simulation.world.machine import Machine
from raftkv.simulation.world.scheduler import Scheduler
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import PeerClient

pytestmark = pytest.mark.slow
OTHER = "0123456789abcdef"


@pytest.fixture
def site(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Deployment]:
    """Three members, or as many as the parameter says, which never crash and compact every few seconds."""
    monkeypatch.setattr(Datacenter, "endanger", lambda self, machine: None)
    with closing(Datacenter(Options(seed=1), Scheduler())) as datacenter:
        site = Deployment(datacenter, backup=False)
        site.profile = PROFILES["compose"]
        site.config = replace(site.config, auto_rejoin=False, auto_compaction_retention="8s")
        site.service = Service(datacenter, site.new_cluster(getattr(request, "param", 3)))
        site.install()
        yield site


def superseded(*machines: Machine) -> bool:
    return all(one.running is not None and one.running.state is State.SUPERSEDED for one in machines)


def marker_files(machine: Machine) -> list[str]:
    return fnmatch.filter(machine.disk.list(machine.data_dir.wal), "superseded*")


def force_one(site: Deployment) -> tuple[Machine, list[Machine]]:
    """Stop all members and force the first. Return it and the others."""
    forced, *old = site.machines
    site.service.close()
    force(site.datacenter, forced)
    return forced, old


def describe(site: Deployment, machine: Machine, **request: object) -> None:
    """Call a member's peer port as an outsider with its cluster ID."""
    client, message = site.datacenter.client, peer_pb2.DescribeRequest(**request)
    message.caller.cluster_id, message.caller.member_id = machine.process.identity.cluster_id, 0xABC
    task = client.loop.create_task(
        PeerClient(machine.call_url(client)).call_at(machine.url, rpcs.DESCRIBE, message, timeout=1)
    )
    site.datacenter.run_for(2)
    task.result()


def test_no_lease_expires_and_nothing_is_compacted_while_a_history_is_superseded(site: Deployment) -> None:
    datacenter, service = site.datacenter, site.service
    service.call("/etcdserverpb.Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=20))
    forced, old = force_one(site)
    datacenter.stop(forced)
    service.resume(old)
    datacenter.start(*old)
    service.check()
    datacenter.start(forced)
    assert datacenter.run_until(lambda: superseded(*old), 3)
    states = [one.process.replica.state for one in old]
    compacted = states[0].store.compacted_revision
    datacenter.run_for(40)
    assert [(one.leases.exists(7), one.store.compacted_revision) for one in states] == [(True, compacted)] * 2

    datacenter.stop(forced)
    return_to(datacenter, old)
    datacenter.require(lambda: all(map(serves, old)), "the chosen side does not serve")
    state = old[0].process.replica.state
    assert state.leases.exists(7)
    datacenter.run_for(25)
    assert not state.leases.exists(7)
    assert state.store.compacted_revision > compacted


def test_a_member_that_cannot_reach_the_other_history_learns_of_it_from_its_own(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, (first, second) = force_one(site)
    datacenter.start(first)
    assert datacenter.run_until(lambda: superseded(first), 1)
    datacenter.stop(forced)
    datacenter.start(second)
    assert datacenter.run_until(lambda: superseded(second), 0.4)


def test_a_member_has_one_marker_file_however_many_successors_it_meets(site: Deployment) -> None:
    datacenter, (*both, old) = site.datacenter, site.machines
    site.service.close()
    for machine in both:
        force(datacenter, machine)
    for _ in range(2):
        datacenter.start(old)
        datacenter.run_for(3)
        assert superseded(old)
        assert len(marker_files(old)) == 1
        datacenter.stop(old)
    # As with etcd.
    assert all(map(serves, both))


def test_ancestors_are_known_to_members_that_join_later(site: Deployment) -> None:
    """The first forced member is gone, and a member that it has added is forced again, at an old URL."""
    datacenter = site.datacenter
    forced, (reused, old) = force_one(site)
    site.service = Service(datacenter, [forced], site.service)
    site.add(added := site.emptied(reused))
    site.service.close()
    force(datacenter, added)
    datacenter.start(old)
    assert datacenter.run_until(lambda: superseded(old), 1)


def found_again(site: Deployment, lost: list[Machine], unmounted: Machine) -> list[Machine]:
    """Found the cluster on empty volumes. Stop the member in the place of `unmounted`, and return the others."""
    empty = [site.emptied(one) for one in (*lost, unmounted)]
    site.datacenter.start(*empty)
    site.datacenter.require(lambda: all(map(serves, empty)), "the empty members do not found a cluster")
    site.datacenter.stop(empty.pop())
    site.datacenter.require(lambda: any(one.process.replica.node.role is Role.LEADER for one in empty), "no leader")
    return empty


@pytest.mark.parametrize("order", ["forced first", "founded first"])
def test_an_empty_cluster_never_supersedes_the_only_member_with_data(site: Deployment, order: str) -> None:
    datacenter, (survivor, *lost) = site.datacenter, site.machines
    site.service.close()
    if order == "forced first":
        force(datacenter, survivor)
        datacenter.stop(survivor)
    empty = found_again(site, lost, survivor)
    if order == "forced first":
        datacenter.start(survivor)
    else:
        force(datacenter, survivor)
    assert datacenter.run_until(lambda: superseded(*empty), 3)
    Service(datacenter, [survivor], site.service).check()
    assert State.SUPERSEDED not in survivor.states


def test_an_empty_cluster_is_superseded_through_a_follower_of_the_forced_history(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, lost = force_one(site)
    site.service = Service(datacenter, [forced], site.service)
    site.resize(3)
    if (leader := site.leader()) is forced:
        target = site.machines[1].process.identity.member_id
        site.service.call("/etcdserverpb.Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=target), leader)
    empty = found_again(site, lost, forced)
    datacenter.start(forced)
    assert datacenter.run_until(lambda: superseded(*empty), 5)
    assert site.leader() is not forced


def restored(site: Deployment, machine: Machine, source: Machine, config: Config) -> Machine:
    """Return a stopped machine with the name and URL of `machine`, restored from the stopped `source`."""
    created = site.emptied(machine, config)
    restore_snapshot(created, snapshot_of(source))
    return created


@pytest.mark.parametrize("third", ["restarts", "resumes"])
def test_the_last_member_of_a_forced_history_does_not_stop_a_restore(site: Deployment, third: str) -> None:
    """After a pause, it still believes that it leads."""
    datacenter, first_flags = site.datacenter, site.machines[0].config
    forced, lost = force_one(site)
    site.service = Service(datacenter, [forced], site.service)
    site.add(*(added := [site.emptied(one) for one in lost]))
    site.service.call("/etcdserverpb.Maintenance/Defragment", rpc_pb2.DefragmentRequest(), added[0])
    assert site.leader() is forced
    if third == "resumes":
        forced.stall(20)
    else:
        datacenter.stop(forced)
    datacenter.stop(*added)
    site.service.machines = []
    chosen = [restored(site, one, added[0], first_flags) for one in added]
    datacenter.start(*chosen)
    datacenter.require(lambda: all(map(serves, chosen)), "the restored side does not serve")
    if third == "restarts":
        datacenter.start(forced)
    # The others ask at once when they meet a stranger, and then every second.
    datacenter.run_for(30)
    assert all(one.process.transport.authenticator.refused_strangers for one in chosen)
    assert all(map(serves, chosen))
    assert not any(State.SUPERSEDED in one.states for one in chosen)


def test_a_forced_member_without_a_leader_supersedes_its_old_majority(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, old = force_one(site)
    site.service.call("/etcdserverpb.Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[site.new_url()]), forced)
    datacenter.require(lambda: not forced.process.replica.node.leader, "the forced member still leads")
    datacenter.start(*old)
    assert datacenter.run_until(lambda: superseded(*old), 1)


def test_a_member_is_no_longer_displaced_once_it_has_rejoined(site: Deployment) -> None:
    datacenter, service = site.datacenter, site.service
    stranger = site.emptied(wiped := site.machines[0])
    member = next(one.ID for url, one in service.members().items() if url == wiped.url)
    stranger.disk = wiped.disk.image("stranger")
    others = site.machines[1:]
    datacenter.stop(*others)
    force(datacenter, stranger)
    datacenter.start(*others)
    assert datacenter.run_until(lambda: others[0].process.replica.api.standing.displaced == [member], 3)
    datacenter.stop(stranger)
    return_to(datacenter, others)
    site.config = replace(site.config, auto_rejoin=True)
    configure([wiped], auto_rejoin=True)
    site.replace_volume(wiped)
    datacenter.run_for(2)
    assert [one.process.replica.api.standing.displaced for one in service.machines] == [[]] * 3


@pytest.mark.parametrize("production", ["grown", "forced", "forced, and copied before"])
def test_a_drill_with_the_flags_and_data_of_production_does_not_stop_it(site: Deployment, production: str) -> None:
    """The drill starts first, and later adds a member at a URL of production."""
    datacenter, machines = site.datacenter, site.machines
    drill = datacenter.create(machines[1].config)
    drill.disk = machines[1].disk.image("drill")
    if production != "grown":
        machines = [force_one(site)[0]]
    if production == "forced":
        drill = datacenter.create(machines[0].config)
        drill.disk = machines[0].disk.image("drill")
    datacenter.stop(*machines)
    drill.move(site.new_url())
    force(datacenter, drill)
    for step in ("serves", "restarts", "has grown"):
        if step == "restarts":
            datacenter.stop(drill)
            datacenter.start(drill)
        elif step == "has grown":
            update = rpc_pb2.MemberUpdateRequest(ID=drill.process.identity.member_id, peerURLs=[drill.url])
            site.service.call("/etcdserverpb.Cluster/MemberUpdate", update, drill)
            add = rpc_pb2.MemberAddRequest(peerURLs=[machines[0].url], isLearner=True)
            site.service.call("/etcdserverpb.Cluster/MemberAdd", add, drill)
        datacenter.run_for(3)
        datacenter.stop(*machines)
        datacenter.start(*machines)
        datacenter.require(lambda: all(map(serves, machines)), f"production does not serve after the drill {step}")
        datacenter.run_for(3)
        assert not any(State.SUPERSEDED in one.states for one in machines)


@pytest.mark.parametrize("returning", [1, 2])
def test_members_that_were_killed_just_after_their_first_start_are_superseded(site: Deployment, returning: int) -> None:
    """Such a member has not applied its own name, so it is joining again."""
    datacenter, joining = site.datacenter, 0
    site.service.close()
    for _ in range(6):
        forced, *old = machines = site.new_cluster(3)
        for machine in machines:
            datacenter.enable(machine)
        while not all(map(serves, machines)):
            datacenter.run_for(0.001)
        datacenter.stop(*machines)
        force(datacenter, forced)
        for machine in old[:returning]:
            datacenter.enable(machine)
        if datacenter.run_until(lambda first=old[0]: superseded(first), 0.4):
            replica = old[0].process.replica
            joining += replica.state.membership.is_joining(replica.node.id)
        datacenter.stop(*machines)
    assert joining


def test_a_lagging_member_does_not_stop_its_cluster_for_a_removed_one(site: Deployment) -> None:
    site.resize(5)
    datacenter, (removed, lagging, *others) = site.datacenter, site.machines
    datacenter.stop(removed, lagging)
    site.service.call(
        "/etcdserverpb.Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=site.service.members()[removed.url].ID)
    )
    datacenter.run_for(1)
    site.service.machines.remove(removed)
    # A start without the flag could learn of the removal.
    configure([removed], force_new_cluster=True)
    datacenter.start(removed)
    datacenter.require(lambda: serves(removed), "the forced member does not serve")
    datacenter.start(lagging)
    datacenter.run_for(5)
    assert State.SUPERSEDED in lagging.states
    assert not any(State.SUPERSEDED in one.states for one in others)
    site.check()


def move(site: Deployment, machine: Machine, url: str) -> None:
    """Give a member another peer URL, and restart it there."""
    update = rpc_pb2.MemberUpdateRequest(ID=machine.process.identity.member_id, peerURLs=[url])
    site.service.call("/etcdserverpb.Cluster/MemberUpdate", update, machine)
    site.datacenter.run_for(1)
    site.datacenter.stop(machine)
    machine.move(url)
    configure([machine], initial_advertise_peer_urls=(url,))
    site.datacenter.start(machine)
    site.datacenter.require(lambda: serves(machine), "the moved member does not serve")


def test_a_lagging_member_does_not_stop_its_cluster_for_a_moved_one_even_if_that_moves_back(site: Deployment) -> None:
    site.resize(5)
    datacenter, (moved, lagging, *others) = site.datacenter, site.machines
    # The flag would be ignored beside a healthy majority, so the copy is forced while all members are down.
    datacenter.stop(*site.machines)
    leftover = datacenter.create(moved.config)
    leftover.disk = moved.disk.image("leftover")
    force(datacenter, leftover)
    datacenter.stop(leftover)
    datacenter.start(moved, *others)
    datacenter.require(lambda: all(map(serves, (moved, *others))), "the members do not serve")
    move(site, moved, site.new_url())
    datacenter.start(leftover)
    datacenter.start(lagging)
    datacenter.run_for(5)
    assert State.SUPERSEDED in lagging.states
    assert not any(State.SUPERSEDED in one.states for one in (moved, *others))
    assert not marker_files(lagging)
    site.check()

    datacenter.stop(leftover)
    move(site, moved, leftover.url)
    datacenter.stop(lagging)
    datacenter.start(lagging)
    datacenter.run_for(5)
    assert not any(State.SUPERSEDED in one.states for one in (moved, *others))
    site.check()


def test_a_lagging_member_is_superseded_through_a_url_that_it_does_not_list_yet(site: Deployment) -> None:
    """Two of five members have no quorum, so the list stays old."""
    site.resize(5)
    datacenter, (moved, lagging, other, *_) = site.datacenter, site.machines
    datacenter.stop(lagging)
    move(site, moved, site.new_url())
    datacenter.run_for(10)
    site.service.close()
    force(datacenter, moved)
    datacenter.start(other)
    assert datacenter.run_until(lambda: superseded(other), 1)
    datacenter.stop(moved)
    datacenter.start(lagging)
    datacenter.run_for(10)
    assert superseded(lagging, other)
    assert moved.url not in lagging.process.replica.state.membership.listed_at


@pytest.mark.parametrize("site", [1], indirect=True)
def test_markers_that_a_forced_start_has_left_behind_do_not_apply_to_its_history(
    site: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    datacenter, (founder,) = site.datacenter, site.machines
    describe(site, founder, caller={"history": f"founded-{OTHER}"}, leading=True, listed={"peerURLs": [founder.url]})
    assert superseded(founder)
    # A crash after the write to the log has the same effect.
    monkeypatch.setattr(markers, "remove_markers", lambda disk, data_dir: None)
    force(datacenter, founder)
    datacenter.stop(founder)
    datacenter.start(founder)
    assert datacenter.run_until(lambda: serves(founder), 5)


def test_no_caller_can_supersede_a_cluster(site: Deployment) -> None:
    machine = site.machines[0]
    own = machine.process.transport.authenticator
    listed = {"ID": own.member_id, "peerURLs": [machine.url]}
    describe(
        site, machine, caller={"history": f"forced-{OTHER}", "ancestors": [own.history]}, leading=True, listed=listed
    )
    describe(site, machine, caller={"history": own.history}, superseded=True)
    assert State.SUPERSEDED not in machine.states


def test_a_forced_copy_that_calls_and_announces_its_url_does_not_count(site: Deployment) -> None:
    """The copy has added a member at a URL of the original cluster, so it calls there."""
    datacenter, (original, called, _) = site.datacenter, site.machines
    clone = datacenter.create(replace(original.config, initial_advertise_peer_urls=(site.new_url(),)))
    clone.disk = original.disk.image("clone")
    force(datacenter, clone)
    update = rpc_pb2.MemberUpdateRequest(ID=clone.process.identity.member_id, peerURLs=[clone.url])
    site.service.call("/etcdserverpb.Cluster/MemberUpdate", update, clone)
    add = rpc_pb2.MemberAddRequest(peerURLs=[called.url], isLearner=True)
    site.service.call("/etcdserverpb.Cluster/MemberAdd", add, clone)
    datacenter.run_for(5)
    assert called.process.transport.authenticator.refused_strangers
    assert not any(State.SUPERSEDED in one.states for one in (*site.machines, clone))


@pytest.mark.parametrize("site", [1], indirect=True)
@pytest.mark.parametrize("obstacle", ["", "no leader", "not listed", "had a member", "had one, forced", "ancestor"])
def test_a_leader_supersedes_only_a_listed_voter_that_was_always_alone(site: Deployment, obstacle: str) -> None:
    (founder,) = site.machines
    history = founder.process.identity.history if obstacle == "ancestor" else f"founded-{OTHER}"
    if obstacle == "had a member":
        site.add(added := site.new_machine())
        site.remove(added)
    elif obstacle == "had one, forced":
        site.add(site.new_machine())
        force_one(site)
    elif obstacle == "ancestor":
        force(site.datacenter, founder)
    listed = {"ID": 5, "peerURLs": ["http://other:2380" if obstacle == "not listed" else founder.url]}
    describe(site, founder, caller={"history": history}, leading=obstacle != "no leader", listed=listed)
    assert superseded(founder) == (not obstacle)


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_caller_that_stops_a_founder_is_logged_and_counted(
    site: Deployment, caplog: pytest.LogCaptureFixture
) -> None:
    (founder,) = site.machines
    describe(site, founder, caller={"history": f"founded-{OTHER}"}, leading=True, listed={"peerURLs": [founder.url]})
    assert superseded(founder)
    assert founder.process.transport.authenticator.refused_strangers == 1
    assert "member abc, at " in caplog.text


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_founder_is_not_superseded_before_it_has_replayed_its_members(
    site: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    datacenter, (founder,) = site.datacenter, site.machines
    add = rpc_pb2.MemberAddRequest(peerURLs=[site.new_url()], isLearner=True)
    site.service.call("/etcdserverpb.Cluster/MemberAdd", add)
    datacenter.stop(founder)
    serve, applied_members = PeerPort.serve, []

    async def serve_and_call(port: PeerPort, calls: ReplicaCalls) -> None:
        await serve(port, calls)
        applied_members.append(len(calls.replica.state.membership.peers))
        caller = {"cluster_id": calls.identity.cluster_id, "member_id": 5, "history": f"founded-{OTHER}"}
        request = peer_pb2.DescribeRequest(caller=caller, leading=True, listed={"peerURLs": [founder.url]})
        await calls.supersession.called(request, "host:1")

    monkeypatch.setattr(PeerPort, "serve", serve_and_call)
    datacenter.start(founder)
    datacenter.run_for(3)
    assert applied_members == [1]
    assert State.SUPERSEDED not in founder.states


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_wiped_founder_is_superseded_even_by_a_superseded_leader(site: Deployment) -> None:
    """Otherwise it would serve an empty store beside the forced member."""
    datacenter, (founder,) = site.datacenter, site.machines
    first_flags = founder.config
    site.resize(5)
    _, forced, *old = site.machines
    site.service.close()
    force(datacenter, forced)
    datacenter.start(*old)
    assert datacenter.run_until(lambda: superseded(*old), 1)
    datacenter.start(wiped := site.emptied(founder, first_flags))
    assert datacenter.run_until(lambda: superseded(wiped), 10)
    assert serves(forced)
