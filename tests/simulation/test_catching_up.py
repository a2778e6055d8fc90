"""After a start or a repair, a member serves nothing from its old state, and calls wait for as long as it takes.

Guarantees: drained-clients, member-states.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.drain import DRAIN_MESSAGE, GO_RETRY_MESSAGE, USER_AGENT
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.driver.availability import Outage
from raftkv.server.interceptors.drain import HOLD_AFTER_SECONDS
from raftkv.server.member import lifecycle
from raftkv.server.member.publishing import publish
from raftkv.server.member.states import State
from raftkv.server.rpcs import KEEP_ALIVE, RPCS, SNAPSHOT, WATCH
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import REPAIRS, Options
from raftkv.simulation.world.calls import ClientConnection, Metadata
from tests.simulation.auth import change, enable_auth, log_in
from tests.simulation.calls import PUT, RANGE, call, put, wait_serving
from tests.simulation.first_member import Call, cut_off, damage_manifest, fail_with_damage

pytestmark = pytest.mark.slow

LONG_SECONDS = 20.0
"""More than two request timeouts."""
OLD_READ = pb.RangeRequest(key=b"key", serializable=True)
NEW_WATCH = pb.WatchRequest(create_request={"key": b"key"})
GO = (("user-agent", "grpc-go/1.83.2"), ("client-api-version", "3.7"))
OWN = (("user-agent", USER_AGENT),)
FOR_OPERATORS: tuple[str, ...] = ("/Status", "/MemberList", "/Relay", "/Top")
FOR_OPERATORS += ("Health/Check", "Health/List", "Health/Watch")


@contextlib.contextmanager
def started(nodes: int = 3, **settings: Any) -> Iterator[SimulatedCluster]:
    options = Options(seed=7, nodes=nodes, heartbeat_ms=500, election_ticks=4, faults=REPAIRS)
    with contextlib.closing(SimulatedCluster(options)) as cluster:
        for machine in cluster.machines:
            machine.config = replace(machine.config, **settings)
            machine.start()
        wait_serving(cluster)
        put(cluster, 0, b"key", b"old")
        cluster.run_for(3.0)
        yield cluster


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with started(bcrypt_cost=4) as three:
        yield three


def kill(cluster: SimulatedCluster) -> None:
    """Kill member 0, and wait until the others have a leader."""
    cluster.kill(0, power=False)
    assert cluster.run_until(lambda: cluster.leader() is not None, 20.0)


def stop(cluster: SimulatedCluster) -> int:
    """Kill member 0, and return the revision of a write that it misses."""
    kill(cluster)
    return put(cluster, cluster.leader().number, b"key", b"new")


def start_without_applying(cluster: SimulatedCluster) -> Any:
    """Start member 0, which follows the leader and gets read indexes. Return its suspended applier."""
    cluster.start(0)
    applier = cluster.process(0).replica.components.applier
    applier.suspend()
    assert cluster.run_until(lambda: bool(cluster.process(0).replica.node.leader), 20.0)
    return applier


def grant(cluster: SimulatedCluster) -> pb.LeaseKeepAliveRequest:
    call(cluster, 0, "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=600).SerializeToString())
    return pb.LeaseKeepAliveRequest(ID=1)


def test_without_a_quorum_only_the_calls_of_operators_are_answered(cluster: SimulatedCluster) -> None:
    stop(cluster)
    cut_off(cluster)
    cluster.start(0)
    paths = [path for path in RPCS if not path.startswith("/grpc.reflection.")]
    calls = {(path, more): Call(cluster, path, None, more) for path in paths for more in ((), (("hasleader", "true"),))}
    cluster.run_for(LONG_SECONDS)
    assert {path for (path, _), one in calls.items() if not one.waits} == {
        path for path in paths if path.endswith((*FOR_OPERATORS, "/Snapshot"))
    }
    assert not calls[SNAPSHOT, ()].responses
    with pytest.raises(StatusError, match="has not caught up"):
        calls[SNAPSHOT, ()].result(pb.SnapshotResponse)
    assert all(calls[path, ()].responses for path in paths if path.endswith(FOR_OPERATORS))


@pytest.mark.parametrize("auth", [False, True])
def test_a_snapshot_waits_for_a_member_that_catches_up_soon(cluster: SimulatedCluster, auth: bool) -> None:
    stop(cluster)
    if auth:
        enable_auth(cluster)
    applier = start_without_applying(cluster)
    snapshot = Call(cluster, SNAPSHOT, None)
    cluster.run_for(1.0)
    assert snapshot.waits
    applier.resume()
    if auth:
        with pytest.raises(StatusError, match=errors.UserEmpty.TEXT):
            snapshot.result(pb.SnapshotResponse)
    else:
        assert not snapshot.result(pb.SnapshotResponse).HasField("header")


@pytest.mark.parametrize("obstacle", ["no leader", "nothing is applied", "a repair", "a repair in between"])
def test_calls_wait_for_the_present(cluster: SimulatedCluster, obstacle: str) -> None:
    revision, machine = stop(cluster), cluster.machines[0]
    if obstacle == "nothing is applied":
        proceed = start_without_applying(cluster).resume
    else:
        if obstacle == "a repair":
            damage_manifest(machine)
        cut_off(cluster)
        cluster.start(0)
        proceed = cluster.network.cuts.clear
    read, watch = Call(cluster, RANGE, OLD_READ), Call(cluster, WATCH, NEW_WATCH)
    write = Call(cluster, PUT, pb.PutRequest(key=b"other"))
    cluster.run_for(1.0)
    if obstacle == "a repair in between":
        fail_with_damage(machine)
    cluster.run_for(LONG_SECONDS)
    assert [read.waits, watch.waits, write.waits] == [True] * 3
    machine.running.loop.run_in(proceed)
    assert read.result(pb.RangeResponse).kvs[0].value == b"new"
    assert watch.result(pb.WatchResponse).header.revision >= revision
    assert write.result(pb.PutResponse).header.revision == revision + 1
    put(cluster, 0, b"key", b"newest")
    assert [event.kv.value for event in watch.result(pb.WatchResponse).events] == [b"newest"]
    assert cluster.repair_checks.repairs == ("repair" in obstacle)


@pytest.mark.parametrize("obstacle", ["no leader", "nothing is applied", "a repair"])
def test_a_connection_is_not_ready_until_the_member_serves(cluster: SimulatedCluster, obstacle: str) -> None:
    stop(cluster)
    if obstacle == "nothing is applied":
        proceed = start_without_applying(cluster).resume
    else:
        if obstacle == "a repair":
            damage_manifest(cluster.machines[0])
        cut_off(cluster)
        cluster.start(0)
        proceed = cluster.network.cuts.clear
    connection = ClientConnection(cluster.caller(-1), 0)
    connection.write(b"")
    cluster.run_for(LONG_SECONDS)
    assert not connection.is_ready
    cluster.machines[0].running.loop.run_in(proceed)
    assert cluster.run_until(lambda: connection.is_ready, 60.0)
    assert cluster.process(0).state in (State.SERVING, State.DRAINING)
    assert not connection.goes_away


def test_a_member_that_leaves_for_a_repair_sends_its_connections_away(cluster: SimulatedCluster) -> None:
    connection = ClientConnection(cluster.caller(-1), 0)
    connection.write(b"")
    cut_off(cluster)
    cluster.run_for(LONG_SECONDS)
    assert (connection.is_ready, connection.goes_away, cluster.process(0).state) == (True, False, State.DRAINING)
    fail_with_damage(cluster.machines[0])
    assert cluster.run_until(lambda: connection.goes_away, 1.0)


@pytest.mark.parametrize("client", [(), GO, OWN], ids=["another", "Go's", "ours"])
@pytest.mark.parametrize("fault", ["cut off", "stalled"])
def test_a_plain_watch_at_a_draining_member_is_merely_late(
    cluster: SimulatedCluster, fault: str, client: Metadata
) -> None:
    renewal, strict = grant(cluster), (*client, ("hasleader", "true"))
    call(cluster, 0, "/etcdserverpb.KV/Compact", pb.CompactionRequest(revision=2).SerializeToString())
    plain, watch = Call(cluster, WATCH, NEW_WATCH, client), Call(cluster, WATCH, NEW_WATCH, strict)
    renewals = Call(cluster, KEEP_ALIVE, renewal, strict)
    assert [one.result(pb.WatchResponse).created for one in (plain, watch)] == [True, True]
    assert renewals.result(pb.LeaseKeepAliveResponse).TTL == 600
    if fault == "cut off":
        cut_off(cluster)
    else:
        cluster.process(0).hold_log(2 * LONG_SECONDS)
    for _ in range(4):
        Call(cluster, PUT, pb.PutRequest(key=b"other"))
        cluster.run_for(LONG_SECONDS / 4)
    late = Call(cluster, WATCH, NEW_WATCH, client)
    assert late.result(pb.WatchResponse).created
    assert cluster.process(0).state is State.DRAINING
    assert watch.status == (Code.UNAVAILABLE, errors.NoLeader.TEXT)
    assert renewals.status == (watch.status if fault == "cut off" else None)
    assert plain.waits

    cluster.network.cuts.clear()
    cluster.run_for(2 * LONG_SECONDS)
    put(cluster, 1, b"key", b"new")
    for one in (plain, late):
        assert [event.kv.value for event in one.result(pb.WatchResponse).events] == [b"new"]


def test_old_access_rules_admit_no_call(cluster: SimulatedCluster) -> None:
    stop(cluster)
    enable_auth(cluster)
    applier = start_without_applying(cluster)
    read, watch = Call(cluster, RANGE, OLD_READ), Call(cluster, WATCH, NEW_WATCH)
    users = Call(cluster, "/etcdserverpb.Auth/UserList", None)
    cluster.run_for(1.0)
    cluster.process(0).loop.run_in(applier.resume)
    for one in (read, users):
        with pytest.raises(StatusError, match=errors.UserEmpty.TEXT):
            one.result(pb.RangeResponse)
    assert watch.result(pb.WatchResponse).canceled


@pytest.mark.parametrize("client", [(), GO, OWN], ids=["another", "Go's", "ours"])
def test_renewals_reach_the_leader_meanwhile(cluster: SimulatedCluster, client: Metadata) -> None:
    renewal = grant(cluster)
    stop(cluster)
    start_without_applying(cluster)
    assert Call(cluster, KEEP_ALIVE, renewal, client).result(pb.LeaseKeepAliveResponse).TTL == 600
    assert cluster.process(0).state is State.CATCHING_UP


def test_a_renewal_waits_for_the_first_leader_but_not_for_the_log(cluster: SimulatedCluster) -> None:
    renewal = grant(cluster)
    stop(cluster)
    cut_off(cluster)
    cluster.start(0)
    cluster.process(0).replica.components.applier.suspend()
    stream = Call(cluster, KEEP_ALIVE, renewal)
    cluster.run_for(LONG_SECONDS)
    assert stream.waits
    cluster.network.cuts.clear()
    assert stream.result(pb.LeaseKeepAliveResponse).TTL == 600
    assert cluster.process(0).state is State.CATCHING_UP


def test_old_access_rules_refuse_no_renewal(cluster: SimulatedCluster) -> None:
    renewal = grant(cluster)
    enable_auth(cluster)
    root = log_in(cluster)
    cluster.run_for(3.0)
    kill(cluster)
    change(cluster, "AuthDisable", pb.AuthDisableRequest(), root)
    start_without_applying(cluster)
    assert Call(cluster, KEEP_ALIVE, renewal).result(pb.LeaseKeepAliveResponse).TTL == 600
    assert cluster.process(0).state is State.CATCHING_UP


def test_the_leader_checks_the_tokens_that_the_member_does_not_know(cluster: SimulatedCluster) -> None:
    renewal = grant(cluster)
    call(cluster, 0, PUT, pb.PutRequest(key=b"key", lease=renewal.ID).SerializeToString())
    change(cluster, "UserAdd", pb.AuthUserAddRequest(name="guest", password="secret"))
    enable_auth(cluster)
    cluster.run_for(3.0)
    kill(cluster)
    root, guest = log_in(cluster), log_in(cluster, "guest")
    applier = start_without_applying(cluster)
    streams = [Call(cluster, KEEP_ALIVE, renewal, (*client, *root)) for client in ((), GO, OWN)]
    assert cluster.run_until(lambda: not any(stream.waits for stream in streams), 1.0)
    assert [stream.result(pb.LeaseKeepAliveResponse).TTL for stream in streams] == [600] * 3
    forged = (("token", "forged.1"),)
    for token, error in [((), errors.UserEmpty), (forged, errors.InvalidAuthToken), (guest, errors.PermissionDenied)]:
        with pytest.raises(StatusError, match=error.TEXT):
            Call(cluster, KEEP_ALIVE, renewal, token).result(pb.LeaseKeepAliveResponse)
    assert cluster.process(0).state is State.CATCHING_UP

    cluster.process(0).loop.run_in(applier.resume)
    wait_serving(cluster)
    streams[0].send(renewal)
    assert streams[0].result(pb.LeaseKeepAliveResponse).TTL == 600


def test_renewals_are_refused_once_the_leader_is_lost_again(cluster: SimulatedCluster) -> None:
    renewal = grant(cluster)
    stop(cluster)
    start_without_applying(cluster)
    cut_off(cluster)
    assert cluster.run_until(lambda: not cluster.process(0).replica.node.leader, 20.0)
    streams = [Call(cluster, KEEP_ALIVE, renewal, client) for client in (GO, OWN)]
    cluster.run_for(0.5)
    assert [stream.status and stream.status[0] for stream in streams] == [Code.UNAVAILABLE] * 2


def test_a_revoked_token_renews_nothing_once_the_member_has_caught_up(cluster: SimulatedCluster) -> None:
    renewal = grant(cluster)
    enable_auth(cluster)
    cluster.run_for(3.0)
    # After its restart, the member knows only the tokens in the entries that it applies again.
    cluster.process(0).hold_flushes(LONG_SECONDS)
    root = log_in(cluster)
    change(cluster, "RoleAdd", pb.AuthRoleAddRequest(name="makes the commit index durable"), root)
    cluster.run_for(0.5)
    kill(cluster)
    cut_off(cluster)
    cluster.start(0)
    cluster.run_for(1.0)
    change(cluster, "UserChangePassword", pb.AuthUserChangePasswordRequest(name="root", password="other"), root)
    applier = cluster.process(0).replica.components.applier
    applier.suspend()
    cluster.network.cuts.clear()
    stream = Call(cluster, KEEP_ALIVE, renewal, root)
    assert stream.result(pb.LeaseKeepAliveResponse).TTL == 600
    cluster.process(0).loop.run_in(applier.resume)
    wait_serving(cluster)
    stream.send(renewal)
    with pytest.raises(StatusError, match=errors.InvalidAuthToken.TEXT):
        stream.result(pb.LeaseKeepAliveResponse)


def test_the_clients_that_try_another_member_are_refused(cluster: SimulatedCluster) -> None:
    stop(cluster)
    start_without_applying(cluster)
    for client, path, request, text in [
        (GO, PUT, pb.PutRequest(key=b"key"), GO_RETRY_MESSAGE),
        (GO, RANGE, OLD_READ, DRAIN_MESSAGE),
        (GO, WATCH, NEW_WATCH, DRAIN_MESSAGE),
        (OWN, PUT, pb.PutRequest(key=b"key"), DRAIN_MESSAGE),
        (OWN, RANGE, OLD_READ, "has not caught up"),
    ]:
        with pytest.raises(StatusError, match=text):
            Call(cluster, path, request, client).result(pb.RangeResponse)
    for client in (GO, OWN):
        assert Call(cluster, "/etcdserverpb.Cluster/MemberList", None, client).result(pb.MemberListResponse).members


@pytest.mark.parametrize("obstacle", ["no leader", "a repair"])
def test_the_streams_of_go_never_wait(cluster: SimulatedCluster, obstacle: str) -> None:
    """They have no deadline, and the other members may have a quorum. After `no leader`, the client would give up."""
    stop(cluster)
    if obstacle == "a repair":
        damage_manifest(cluster.machines[0])
    cut_off(cluster)
    cluster.start(0)
    for _ in range(20):
        streams = [Call(cluster, path, None, (*GO, ("hasleader", "true"))) for path in (WATCH, KEEP_ALIVE)]
        cluster.run_for(1.0)
        for stream in streams:
            assert stream.status is not None
            assert (stream.status[0], stream.status[1].startswith(DRAIN_MESSAGE)) == (Code.UNAVAILABLE, True)


def test_a_go_call_that_keeps_returning_waits_instead_of_spending_its_attempts(cluster: SimulatedCluster) -> None:
    """It arrives through a proxy, where etcd would hold it for any time."""
    stop(cluster)
    cut_off(cluster)
    cluster.start(0)
    began = cluster.client_loop.time()
    for _ in range(100):
        read = Call(cluster, RANGE, OLD_READ, GO)
        if not cluster.run_until(lambda: not read.waits, LONG_SECONDS):  # noqa: B023
            break
    assert cluster.client_loop.time() - began > HOLD_AFTER_SECONDS, "a client that polls would hang"
    assert read.waits
    cluster.network.cuts.clear()
    assert read.result(pb.RangeResponse).kvs[0].value == b"new"


def test_a_sole_voter_refuses_no_client() -> None:
    with started(1) as cluster:
        cluster.kill(0, power=False)
        cluster.start(0)
        cluster.process(0).hold_log(5.0)
        reads = [Call(cluster, RANGE, OLD_READ, client) for client in ((), GO, OWN)]
        cluster.run_for(1.0)
        assert all(read.waits for read in reads)
        assert [read.result(pb.RangeResponse).kvs[0].value for read in reads] == [b"old"] * 3


def test_a_member_that_learns_of_its_removal_refuses_the_calls_that_wait() -> None:
    with started(auto_rejoin=True) as cluster:
        request = pb.MemberRemoveRequest(ID=cluster.process(0).identity.member_id).SerializeToString()
        stop(cluster)
        call(cluster, cluster.leader().number, "/etcdserverpb.Cluster/MemberRemove", request)
        cut_off(cluster)
        cluster.start(0)
        calls = [Call(cluster, RANGE, OLD_READ), Call(cluster, WATCH, NEW_WATCH)]
        cluster.run_for(1.0)
        assert all(one.waits for one in calls)
        cluster.network.cuts.clear()
        for one in calls:
            with pytest.raises(StatusError, match=r"removed|waiting to be added"):
                one.result(pb.RangeResponse)


def test_a_removed_member_lets_go_repeat_a_write_without_a_pause(cluster: SimulatedCluster) -> None:
    """That includes a write that already waits there."""
    stop(cluster)
    cut_off(cluster)
    cluster.start(0)
    for _ in range(100):
        write = Call(cluster, PUT, pb.PutRequest(key=b"key"), GO)
        if not cluster.run_until(lambda: not write.waits, LONG_SECONDS):  # noqa: B023
            break
    assert write.waits
    process = cluster.process(0)
    process.loop.run_in(lambda: process._current.withhold_data("removed", refuse_all=True))
    connection = ClientConnection(cluster.caller(-1), 0)
    connection.write(b"")
    for _ in range(20):
        cluster.run_for(0.5)
        assert write.status == (Code.UNAVAILABLE, GO_RETRY_MESSAGE)
        write = Call(cluster, PUT, pb.PutRequest(key=b"key"), GO)
    assert not connection.is_ready


def test_calls_that_have_reached_a_replica_end_with_it(cluster: SimulatedCluster) -> None:
    """They would keep its store in memory, and might never be answered."""
    watch = Call(cluster, WATCH, NEW_WATCH)
    assert watch.result(pb.WatchResponse).created
    cut_off(cluster)
    unary = Call(cluster, "/etcdserverpb.Lease/LeaseTimeToLive", None)
    cluster.run_for(0.1)
    fail_with_damage(cluster.machines[0])
    for one in (watch, unary):
        with pytest.raises(StatusError, match="this member is being repaired"):
            one.result(pb.WatchResponse)


@pytest.mark.parametrize(
    ("method", "message"),
    [("MemberAdd", pb.MemberAddRequest(peerURLs=["http://new:2380"])), ("MemberList", None)],
    ids=["add", "list"],
)
def test_a_sole_member_publishes_its_name_before_it_lists_or_adds_members(
    method: str, message: Message | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_publish = False

    async def publish_late(*arguments: Any) -> None:
        while not may_publish:
            await asyncio.sleep(0.1)
        await publish(*arguments)

    monkeypatch.setattr(lifecycle, "publish", publish_late)
    with started(nodes=1) as one:
        early = Call(one, f"/etcdserverpb.Cluster/{method}", message)
        one.run_for(1.0)
        may_publish = True
        members = early.result(getattr(pb, f"{method}Response")).members
        assert [member.name for member in members if member.clientURLs] == [one.machines[0].config.name]


@pytest.mark.plain_python("replaces a method")
def test_a_watch_that_has_waited_for_a_quorum_is_served(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    stop(cluster)
    cut_off(cluster)
    cluster.start(0)
    watch = Call(cluster, WATCH, NEW_WATCH, (("hasleader", "true"),))
    cluster.run_for(LONG_SECONDS)
    availability = cluster.process(0).replica.components.availability
    assert (watch.waits, availability.outage) == (True, Outage.CUT_OFF)
    # The member catches up before the next tick.
    monkeypatch.setattr(availability, "tick", lambda: None)
    cluster.network.cuts.clear()
    assert watch.result(pb.WatchResponse).created


def test_an_old_read_index_ends_no_outage(cluster: SimulatedCluster) -> None:
    stop(cluster)
    applier = start_without_applying(cluster)
    cluster.run_for(0.2)
    cut_off(cluster)
    availability = cluster.process(0).replica.components.availability
    assert cluster.run_until(lambda: availability.outage is Outage.CUT_OFF, LONG_SECONDS)
    cluster.process(0).loop.run_in(applier.resume)
    cluster.run_for(0.1)
    assert cluster.process(0).state is State.DRAINING
