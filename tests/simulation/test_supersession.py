"""When a history is superseded and when it is not, and what stands still meanwhile. Time is virtual."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.pb.members_pb2 import KeepHistoryRequest
from raftkv.server.api.members import MembersService
from raftkv.server.api.samples import Samples
from raftkv.server.member.peer_port import PeerPort, ReplicaCalls
from raftkv.server.member.states import State
from raftkv.server.recovery import markers
from raftkv.tools.simulation.deployment.datacenter import Datacenter
from raftkv.tools.simulation.deployment.profiles import PROFILES
from raftkv.tools.simulation.deployment.runbooks import Deployment, configure, force
from raftkv.tools.simulation.deployment.service import Service, serves
from raftkv.tools.simulation.machine import Machine
from raftkv.tools.simulation.options import Options
from raftkv.tools.simulation.scheduler import Scheduler
from raftkv.transport.peer.client import NoAnswer, PeerClient
from tests.support.serving import call_context

pytestmark = pytest.mark.slow
KEEP = "/raftkvpb.Members/KeepHistory"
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


def force_one(site: Deployment) -> tuple[Machine, list[Machine]]:
    """Stop all members and force the first. Return it and the others."""
    forced, *old = site.machines
    site.service.close()
    force(site.datacenter, forced)
    return forced, old


def enable_auth(site: Deployment, machine: Machine) -> None:
    for method, request in (
        ("UserAdd", rpc_pb2.AuthUserAddRequest(name="root", options={"no_password": True})),
        ("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
        ("AuthEnable", rpc_pb2.AuthEnableRequest()),
    ):
        site.service.call(f"/etcdserverpb.Auth/{method}", request, machine)


def describe(site: Deployment, machine: Machine, **request: object) -> None:
    """Call a member's peer port as an outsider with its cluster ID."""
    client, message = site.datacenter.client, peer_pb2.DescribeRequest(**request)
    message.caller.cluster_id, message.caller.member_id = machine.process.identity.cluster_id, 0xABC
    task = client.loop.create_task(PeerClient(machine.call_url(client)).describe(machine.url, message, timeout=1))
    site.datacenter.run_for(2)
    task.result()


def test_no_lease_expires_and_nothing_is_compacted_until_the_history_is_kept(site: Deployment) -> None:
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

    service.call(KEEP, KeepHistoryRequest(), old[0])
    datacenter.run_for(2)
    assert all(map(serves, old))
    assert states[0].leases.exists(7)
    datacenter.run_for(25)
    assert not states[0].leases.exists(7)
    assert states[0].store.compacted_revision > compacted


def test_a_member_that_cannot_reach_the_other_history_learns_both_decisions_from_its_own(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, (first, second) = force_one(site)
    datacenter.start(first)
    assert datacenter.run_until(lambda: superseded(first), 1)
    datacenter.stop(forced)
    datacenter.start(second)
    assert datacenter.run_until(lambda: superseded(second), 0.4)
    datacenter.stop(second)
    site.service.call(KEEP, KeepHistoryRequest(), first)
    datacenter.start(second)
    assert datacenter.run_until(lambda: serves(first) and serves(second), 5)


def test_a_kept_history_is_superseded_by_the_next_forced_start(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, old = force_one(site)
    datacenter.start(*old)
    assert datacenter.run_until(lambda: superseded(*old), 1)
    site.service.call(KEEP, KeepHistoryRequest(), old[0])
    assert datacenter.run_until(lambda: all(map(serves, old)), 5)
    force(datacenter, forced)
    assert datacenter.run_until(lambda: superseded(*old), 3)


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


def start_forced(site: Deployment, machine: Machine) -> None:
    """Start a member with --force-new-cluster, and let no time pass."""
    configure([machine], force_new_cluster=True)
    machine.states.clear()
    site.datacenter.enable(machine)


def test_a_member_that_is_forced_beside_a_sibling_never_serves(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, (second, _) = force_one(site)
    start_forced(site, second)
    datacenter.run_for(10)
    assert serves(forced)
    assert superseded(second)
    assert State.SERVING not in second.states


def silence(monkeypatch: pytest.MonkeyPatch, is_silent: Callable[[peer_pb2.DescribeRequest, str], bool]) -> None:
    """Let some of the calls time out with which members ask whether they are superseded."""
    original = PeerClient.describe

    async def describe(
        client: PeerClient, url: str, request: peer_pb2.DescribeRequest | None = None, *, timeout: float
    ) -> peer_pb2.Description:
        if request is not None and is_silent(request, url):
            await asyncio.sleep(timeout)
            raise NoAnswer("silent")
        return await original(client, url, request, timeout=timeout)

    monkeypatch.setattr(PeerClient, "describe", describe)


@pytest.mark.parametrize("third", ["down", "silent", "forced"])
def test_of_members_that_are_forced_together_exactly_one_ever_serves(
    site: Deployment, monkeypatch: pytest.MonkeyPatch, third: str
) -> None:
    datacenter, originals = site.datacenter, site.machines
    silence(monkeypatch, lambda _, url: third == "silent" and url == originals[2].url)
    site.service.close()
    for delay in (0, 0, 0.001, 0.01, 0.1, 1, 1.5, 1.99):
        copies = [datacenter.create(one.config) for one in originals[: 3 if third == "forced" else 2]]
        for copy, original in zip(copies, originals, strict=False):
            copy.disk = original.disk.image(f"copy {copy.number}")
            start_forced(site, copy)
            datacenter.run_for(delay)
        datacenter.run_for(5)
        assert sum(map(serves, copies)) == sum(State.SERVING in one.states for one in copies) == 1, delay
        datacenter.stop(*copies)


def test_silent_peers_delay_a_forced_member_briefly_and_cost_no_lease(
    site: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    datacenter = site.datacenter
    forced, _ = force_one(site)
    site.service.call("/etcdserverpb.Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=7, TTL=2), forced)
    # This flushes the store, so that the member leads at once after a start.
    site.service.call("/etcdserverpb.Maintenance/Defragment", rpc_pb2.DefragmentRequest(), forced)
    datacenter.stop(forced)
    silence(monkeypatch, lambda *_: True)
    datacenter.enable(forced)
    datacenter.run_for(0.5)
    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=7).SerializeToString()
    call = datacenter.client.try_call(forced.number, "/etcdserverpb.Lease/LeaseKeepAlive", renewal, 5)
    renewed = datacenter.client.loop.create_task(call)
    datacenter.run_for(1)
    assert forced.process.replica.node.leader
    assert not serves(forced)
    assert not renewed.done()
    assert datacenter.run_until(lambda: serves(forced), 3)
    datacenter.stop(forced)
    datacenter.enable(forced)
    assert datacenter.run_until(lambda: serves(forced), 5)
    datacenter.run_for(1.5)
    assert forced.process.replica.state.leases.exists(7)


def test_a_forced_member_that_returns_to_a_kept_history_never_serves(site: Deployment) -> None:
    datacenter = site.datacenter
    forced, old = force_one(site)
    datacenter.start(*old)
    assert datacenter.run_until(lambda: superseded(*old), 1)
    member = forced.process.identity.member_id
    datacenter.stop(forced)
    site.service.call(KEEP, KeepHistoryRequest(), old[0])
    datacenter.run_for(2)
    datacenter.stop(*old)
    datacenter.start(*old)
    datacenter.require(lambda: all(map(serves, old)), "the kept history does not serve")
    assert old[1].process.replica.api.standing.displaced == [member]
    forced.states.clear()
    datacenter.start(forced)
    datacenter.run_for(3)
    assert superseded(forced)
    assert State.SERVING not in forced.states
    assert all(map(serves, old))


def test_a_member_is_no_longer_displaced_once_it_has_rejoined(site: Deployment) -> None:
    datacenter, service = site.datacenter, site.service
    forced, old = force_one(site)
    service.resume(old)
    datacenter.start(*old)
    assert datacenter.run_until(lambda: superseded(*old), 1)
    service.call(KEEP, KeepHistoryRequest(), old[0])
    site.config = replace(site.config, auto_rejoin=True)
    configure([forced], auto_rejoin=True)
    service.machines.append(forced)
    site.replace_volume(forced)
    datacenter.run_for(2)
    assert [one.process.replica.api.standing.displaced for one in service.machines] == [[]] * 3


@pytest.mark.parametrize("production", ["grown", "forced", "forced, and copied before", "forced, and asks the drill"])
def test_a_drill_with_the_flags_and_data_of_production_does_not_stop_it(site: Deployment, production: str) -> None:
    """The drill asks the former peers at their URLs in production. It starts first, grows, and is kept."""
    datacenter, machines = site.datacenter, site.machines
    url = machines[2].url if production.endswith("asks the drill") else site.new_url()
    drill = datacenter.create(machines[1].config)
    drill.disk = machines[1].disk.image("drill")
    if production != "grown":
        machines = [force_one(site)[0]]
    if production in ("forced", "forced, and asks the drill"):
        drill = datacenter.create(machines[0].config)
        drill.disk = machines[0].disk.image("drill")
    datacenter.stop(*machines)
    drill.move(url)
    force(datacenter, drill)
    for step in ("serves", "restarts", "is kept", "has grown"):
        if step == "restarts":
            datacenter.stop(drill)
            datacenter.start(drill)
        elif step == "is kept" and superseded(drill):
            site.service.call(KEEP, KeepHistoryRequest(), drill)
        elif step == "has grown":
            add = rpc_pb2.MemberAddRequest(peerURLs=[site.new_url()], isLearner=True)
            site.service.call("/etcdserverpb.Cluster/MemberAdd", add, drill)
        datacenter.run_for(3)
        datacenter.stop(*machines)
        datacenter.start(*machines)
        datacenter.require(lambda: all(map(serves, machines)), f"production does not serve after the drill {step}")
        datacenter.run_for(3)
        assert not any(State.SUPERSEDED in one.states for one in machines)


@pytest.mark.parametrize("returning", [1, 2])
def test_members_that_were_killed_just_after_their_first_start_can_be_kept(site: Deployment, returning: int) -> None:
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
            assert datacenter.call(old[0], KEEP, KeepHistoryRequest()) is not None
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
    force(datacenter, removed)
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
    # A member with an older list would believe the fact, so it is no longer passed on.
    standing = lagging.process.replica.api.standing
    assert (len(standing.facts), standing.current) == (1, [])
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
    describe(site, machine, caller={"history": own.history}, facts=[{"history": f"forced-{OTHER}"}])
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
@pytest.mark.parametrize("obstacle", ["", "no leader", "not listed", "had a member", "ancestor"])
def test_a_leader_supersedes_only_a_listed_voter_that_was_always_alone(site: Deployment, obstacle: str) -> None:
    (founder,) = site.machines
    history = founder.process.identity.history if obstacle == "ancestor" else f"founded-{OTHER}"
    if obstacle == "had a member":
        site.add(added := site.new_machine())
        site.remove(added)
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
        calls.supersession.called(request, "host:1")

    monkeypatch.setattr(PeerPort, "serve", serve_and_call)
    datacenter.start(founder)
    datacenter.run_for(3)
    assert applied_members == [1]
    assert State.SUPERSEDED not in founder.states


def test_a_member_with_a_leader_does_not_keep_its_history_by_old_access_rules(site: Deployment) -> None:
    datacenter, (_, current, lagging) = site.datacenter, site.machines
    datacenter.stop(lagging)
    enable_auth(site, current)
    force_one(site)
    datacenter.start(lagging)
    assert datacenter.run_until(lambda: superseded(lagging), 3)
    replica = lagging.process.replica
    datacenter.start(current)
    for _ in range(20_000):
        if not replica.node.leader:
            datacenter.run_for(0.0005)
    lagging.stall(0.5)
    assert replica.node.leader
    assert not replica.state.auth.enabled
    assert datacenter.call(lagging, KEEP, KeepHistoryRequest()) is None
    datacenter.run_for(2)
    assert replica.state.auth.enabled
    assert superseded(current, lagging)


def test_only_root_keeps_a_history_whose_log_is_about_to_enable_authentication(site: Deployment) -> None:
    datacenter, alone = site.datacenter, site.machines[1]
    enable_auth(site, alone)
    # The entry becomes durable, but the commit index and the store do not.
    datacenter.run_for(0.05)
    force_one(site)
    datacenter.start(alone)
    datacenter.run_for(3)
    api = alone.process.replica.api
    assert not api.state.auth.enabled
    assert datacenter.call(alone, KEEP, KeepHistoryRequest()) is None
    assert superseded(alone)

    # The simulated network has no certificates.
    service = MembersService(api, Samples(float), {})
    kept = alone.process.loop.create_task(service.keep_history(b"", call_context(user="root")))
    assert datacenter.run_until(kept.done, 3)
    assert kept.result()
    assert not api.standing.superseded_by


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_superseded_leader_stops_nobody(site: Deployment) -> None:
    datacenter, (founder,) = site.datacenter, site.machines
    first_flags = founder.config
    site.resize(5)
    _, forced, *old = site.machines
    site.service.close()
    force(datacenter, forced)
    datacenter.start(*old)
    assert datacenter.run_until(lambda: superseded(*old), 1)
    datacenter.start(wiped := site.emptied(founder, first_flags))
    datacenter.run_for(10)
    assert serves(wiped)
    site.service.call(KEEP, KeepHistoryRequest(), old[0])
    assert datacenter.run_until(lambda: superseded(wiped, forced), 3)
