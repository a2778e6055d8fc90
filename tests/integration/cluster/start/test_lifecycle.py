"""What a real member answers in each of its states, and what it still knows after a restart.

Guarantees: member-states, wiped-members.
"""

import contextlib
import http.client
import json
import shutil
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import grpc
import pytest

from raftkv.client import ClientError
from raftkv.pb import rpc_pb2
from raftkv.pb.health_pb2 import HealthCheckResponse
from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES
from raftkv.server.config.settings import DEFAULT_TOKEN
from raftkv.server.datadir import markers
from raftkv.server.datadir.identity import member_id
from raftkv.server.member.states import State
from raftkv.store.engine import MANIFEST
from raftkv.testing import until
from tests.integration.cluster.http_pages import get
from tests.integration.cluster.store_files import Failpoints, store_of
from tests.support.builders.founders import create_initial_data
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, Cluster, Process, cluster, wait_log

PAGE = ROOT / "docs/guarantees.md"
SMALL_LOG = ("--snapshot-count", "5", "--snapshot-catchup-entries", "1")
WAITS = "waits"
WAIT_SECONDS = 1.0
"""Deadline of a call that is expected to wait."""


def call(path: str, request: bytes, member: Process, seconds: float) -> str:
    """Return the status of a gRPC call that reaches the member, as through a proxy, or the answer to a health check."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.absolute_max_metadata_size", OWN_HEADER_LIST_BYTES)]
    with grpc.insecure_channel(member.endpoint, options) as channel:
        try:
            responses = list(channel.unary_stream(path)(request, timeout=seconds))
        except grpc.RpcError as error:
            return WAITS if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED else str(error.code().name)
    if path.startswith("/grpc.health"):
        return HealthCheckResponse.ServingStatus.Name(HealthCheckResponse.FromString(responses[0]).status)
    return "OK"


def connect(member: Process, seconds: float) -> str:
    """Return whether a new connection of grpcio becomes ready."""
    with grpc.insecure_channel(member.endpoint, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        try:
            channel.unary_unary("/no.Such/Method")(b"", timeout=seconds)
        except grpc.RpcError as error:
            results = {"UNIMPLEMENTED": "ready", "DEADLINE_EXCEEDED": WAITS, "UNAVAILABLE": "refused"}
            return results[error.code().name]
    raise AssertionError("the method exists")


def request(path: str, body: dict[str, object] | None, member: Process, seconds: float) -> str:
    """Return the status of an HTTP request."""
    with contextlib.closing(http.client.HTTPConnection(member.endpoint, timeout=CALL_SECONDS)) as connection:
        try:
            headers = {"grpc-timeout": f"{seconds:.0f}S"}
            connection.request("GET" if body is None else "POST", path, body and json.dumps(body), headers)
        except ConnectionRefusedError:
            return "refused"
        response = connection.getresponse()
        text = response.read()
    if response.status == http.HTTPStatus.GATEWAY_TIMEOUT:
        return WAITS
    if body is not None and response.status != 200:
        assert json.loads(text)["code"] == grpc.StatusCode.UNAVAILABLE.value[0]
    return str(response.status)


PROBES: dict[str, Callable[[Process, float], str]] = {
    "gRPC connection": connect,
    "Status": partial(call, "/etcdserverpb.Maintenance/Status", b""),
    "MemberList": partial(call, "/etcdserverpb.Cluster/MemberList", b""),
    "serializable Range": partial(
        call, "/etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"a", serializable=True).SerializeToString()
    ),
    "Snapshot": partial(call, "/etcdserverpb.Maintenance/Snapshot", b""),
    "Put": partial(call, "/etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"a").SerializeToString()),
    "gRPC health": partial(call, "/grpc.health.v1.Health/Check", b""),
    "JSON range, serializable": partial(request, "/v3/kv/range", {"key": "YQ==", "serializable": True}),
    "JSON put": partial(request, "/v3/kv/put", {"key": "YQ=="}),
    **{
        f"`{path}`": partial(request, path, None)
        for path in ("/livez", "/readyz", "/health", "/health?serializable=true")
    },
}


def documented() -> dict[State, dict[str, str]]:
    """Return the page's table, with the answers that the text below it derives."""
    lines = PAGE.read_text().partition("## The states of a member")[2].splitlines()
    head, _, *rows = (line.strip("| ").split(" | ") for line in lines if line.startswith("|"))
    table = {
        State(state): dict(zip(head[1:], cells, strict=True)) for states, *cells in rows for state in states.split(", ")
    }
    as_json = {"OK": "200", "UNAVAILABLE": "503", WAITS: WAITS}
    for state, row in table.items():
        is_ready = state is State.SERVING
        unready = "NOT_SERVING" if row["Status"] == "OK" else "UNAVAILABLE"
        row["gRPC health"] = "SERVING" if is_ready else unready
        row["JSON range, serializable"], row["JSON put"] = as_json[row["serializable Range"]], as_json[row["Put"]]
        row["`/readyz`"] = row["`/health`"] = "200" if is_ready else "503"
        row["`/livez`"] = row["`/health?serializable=true`"] = "200"
    grpc_calls = [*head[2:], "gRPC health"]
    table[State.STOPPED] = {name: "UNAVAILABLE" if name in grpc_calls else "refused" for name in PROBES}
    return table


def wait_for(member: Process, state: State) -> None:
    line = f'\nraftkv_member_state{{state="{state.value}"}} 1'

    def entered() -> bool:
        assert member.running(), member.log()
        with contextlib.suppress(OSError, http.client.HTTPException):
            return line in get(member, "/metrics")[1]
        return False

    until(entered, f"{member} is {state.value}")


def answers(member: Process, state: State) -> dict[str, str]:
    """Return what a member answers. `state` only selects the calls that get a short deadline."""
    expected = documented()[state]

    def ask(name: str) -> str:
        return PROBES[name](member, WAIT_SECONDS if expected[name] == WAITS else CALL_SECONDS)

    # At the same time, because some of them wait for a timeout.
    with ThreadPoolExecutor(len(PROBES)) as threads:
        return dict(zip(PROBES, threads.map(ask, PROBES), strict=True))


@contextlib.contextmanager
def paused(members: list[Process]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for member in members:
            stack.enter_context(member.paused())
        yield


def put(running: Cluster, key: str, value: str, *without: Process) -> None:
    with running.client(*without) as client:
        until(lambda: client.put(key, value), f"{key} is written")


def test_every_state_answers_as_documented(tmp_path: Path) -> None:
    found: dict[State, dict[str, str]] = {}

    def observe(state: State) -> None:
        wait_for(member, state)
        found[state] = answers(member, state)
        wait_for(member, state)

    with Cluster(tmp_path, 3, "--auto-rejoin", *SMALL_LOG) as three:
        member, *others = three.members
        points = Failpoints(member)
        three.start()
        for number in range(20):
            put(three, "key", str(number))
        for one in three.members:
            wait_log(one, "compacted the log")
        observe(State.SERVING)
        history = get(member, "/metrics")[1].split('raftkv_history{id="')[1].split('"')[0]

        with paused(others):
            observe(State.DRAINING)
            member.kill()
            found[State.STOPPED] = answers(member, State.STOPPED)

            member.start()
            observe(State.CATCHING_UP)
            member.kill()

            marker = member.data / f"member/wal/superseded-{history}.forced-{'1' * 16}.{'0' * 16}.0"
            marker.touch()
            member.start()
            observe(State.SUPERSEDED)
            member.kill()
            marker.unlink()

            data = member.data
            member.set_flag("--data-dir", str(tmp_path / "empty"))
            member.set_flag("--restore-from", f"file://{tmp_path}/archive")
            member.start()
            observe(State.RESTORING)
            member.stop()
            assert not member.data.exists()
            member.set_flag("--data-dir", str(data))

            points.set("store-open=delay(600)")
            member.start()
            observe(State.STARTING)
            member.kill()

            points.set("snapshot-receiving=delay(600)")
            (store_of(member) / MANIFEST).unlink()
            member.start()
            observe(State.REPAIRING)
            member.kill()

            shutil.rmtree(member.data / "member/wal")
            member.start()
            observe(State.REJOINING)

        observe(State.JOINING)
        assert member.status().is_learner
        with member.client() as client, pytest.raises(ClientError, match="has not caught up"):
            client.admin.save_snapshot(tmp_path / "backup.db", timeout=2.0)
        assert not (tmp_path / "backup.db").exists()

        # A restart does not end it, but the snapshot does.
        member.kill()
        member.start()
        wait_for(member, State.JOINING)
        member.kill()
        points.set("")
        member.start()
        wait_for(member, State.SERVING)
        with member.client() as client:
            assert [one.value for one in client.range(prefix="key", serializable=True).items] == [b"19"]
            assert not client.admin.status().is_learner
        with three.client(member) as client:
            client.admin.remove_member(member.member_id)
        observe(State.WAITING)
    assert set(found) == set(State)
    assert found == documented()


def test_an_initial_member_that_starts_late_serves_no_empty_store(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, *SMALL_LOG) as three:
        *early, late = three.members
        create_initial_data(*early)
        Failpoints(late).set("snapshot-receiving=delay(600)")
        for member in early:
            member.start()
        three.wait_ready(*early)
        for number in range(20):
            put(three, "key", str(number))
        for member in early:
            wait_log(member, "compacted the log")
        late.start()
        wait_for(late, State.JOINING)
        assert answers(late, State.JOINING) == documented()[State.JOINING]


def test_an_initial_member_that_loses_its_cluster_before_the_first_election_serves_no_empty_store(
    tmp_path: Path,
) -> None:
    """The others may go on without it."""
    with Cluster(tmp_path, 3, *STABLE_LEADER) as three:
        # Only the member with the lowest ID would campaign before the election timeout.
        _, member, other = sorted(three.members, key=lambda one: member_id([one.peer_url], DEFAULT_TOKEN))
        create_initial_data(member, other)
        member.start()
        other.start()
        wait_for(member, State.JOINING)
        assert answers(member, State.JOINING) == documented()[State.JOINING]


def roll_back(three: Cluster, copy: Path) -> tuple[Process, Process, Process]:
    """Let the leader and a follower acknowledge `k=new`, and put an older copy of that follower's data back.

    The replaced data is kept beside the copy, as `current`.
    Return the leader, which runs, that follower, and the one that lacks the write.
    """
    leader = three.leader()
    member, behind = three.serving_members(leader)
    put(three, "k", "old")
    member.stop()
    shutil.copytree(member.data, copy)
    member.start()
    three.wait_ready(member)
    behind.stop()
    put(three, "k", "new")
    member.stop()
    member.data.rename(copy.with_name("current"))
    shutil.copytree(copy, member.data)
    return leader, member, behind


@pytest.mark.parametrize("auto_rejoin", [False, True], ids=["refuses", "rejoins"])
def test_a_member_that_has_noticed_its_rollback_never_votes_again(tmp_path: Path, auto_rejoin: bool) -> None:
    """Otherwise it would elect the member that lacks the write."""
    # Only the first leader knows what the member has acknowledged.
    with cluster(tmp_path, 3, *STABLE_LEADER, *["--auto-rejoin"] * auto_rejoin) as three:
        leader, member, behind = roll_back(three, tmp_path / "copy")
        member.start()
        if auto_rejoin:
            wait_log(member, "will rejoin")
            member.kill()
        else:
            assert member.wait() == 1
            assert f"`raftctl member remove {member.id:x}`" in member.log().splitlines()[-1]
            assert "Traceback" not in member.log()
        leader.kill()
        for one in three.members:
            one.set_flag("--election-timeout", "500")
        behind.start()
        member.start()
        if auto_rejoin:
            wait_for(member, State.REJOINING)
        else:
            assert member.wait() == 1
            assert "this member has lost data" in member.log().splitlines()[-1]
        leader.start()
        three.wait_ready(behind, *[member] * auto_rejoin)
        with three.client() as client:
            assert [one.value for one in client.range(prefix="k").items] == [b"new"]


@pytest.mark.soak
def test_a_member_that_was_rolled_back_returns_with_its_current_data(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three:
        _, member, _ = roll_back(three, tmp_path / "copy")
        for _ in range(2):
            member.start()
            assert member.wait() == 1
        assert "put back its current data" in member.log().splitlines()[-1]
        shutil.rmtree(member.data)
        (tmp_path / "current").rename(member.data)
        member.start()
        three.wait_ready(member)
        put(three, "k", "newer")


def test_a_member_that_cannot_mark_its_rollback_serves_nothing_and_later_continues_alone(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three:
        _, member, _ = roll_back(three, tmp_path / "copy")
        points = Failpoints(member)
        points.set("wal-create=eio")
        member.start()
        wait_log(member, "cannot mark the data")
        assert answers(member, State.JOINING) == documented()[State.JOINING]
        member.signal(signal.SIGTERM)
        wait_log(member, "SIGTERM")
        points.set("")
        assert member.wait() == 1
        assert (member.data / "member/wal" / markers.ROLLED_BACK).exists()

        # This is the last resort if all other members are gone.
        three.kill()
        member.set_flag("--election-timeout", "500")
        for force in ("true", "false"):
            member.set_variable("RAFTKV_FORCE_NEW_CLUSTER", force)
            member.start()
            three.wait_ready(member)
            member.stop()
