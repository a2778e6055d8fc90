"""A member that waits to be added or is superseded takes no calls from a healthy cluster, and still serves raftctl.

Guarantees: drained-clients.
"""

import contextlib
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.client import ClientError
from raftkv.client._core.tls import ClientTls
from raftkv.pb import rpc_pb2
from raftkv.server.interceptors.drain import MAX_PAUSE_SECONDS
from raftkv.testing import until
from tests.integration.cluster.http_pages import get
from tests.support.load import go_client
from tests.support.load.steady_puts import STEADY, steady_puts
from tests.support.load.tls import certificates, member_flags
from tests.support.programs.balancers import balancer, needs
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, Cluster, Process, cluster, wait_log
from tests.support.remedies import KEY, VALUE, attempt, follower, quoted, run, save_unconfirmed, write
from tests.support.users import CHEAP

REASONS = {"waiting": "is waiting to be added", "superseded": "is superseded"}
"""A part of the errors of each state."""
READ = rpc_pb2.RangeRequest(key=KEY.encode()).SerializeToString()
POLICIES = ("pick_first", "round_robin")
REFUSALS = 30
"""Enough refusals of identical calls for a draining member to reach its longest pause."""


def remove(running: Cluster, member: Process, leader: Process, flags: str = "") -> Process:
    """Remove a follower, and return a member that serves."""
    run(running, f"raftctl member remove {member.member_id:x} --endpoints {leader.endpoint} {flags}")
    wait_log(member, "waiting to be added")
    return leader


def supersede(running: Cluster, member: Process, leader: Process, flags: str = "") -> Process:
    """Force the other follower, and return it. The leader and `member` keep running, with their connections."""
    (forced,) = running.serving_members(leader, member)
    forced.stop()
    forced.set_flag("--election-timeout", "1000")
    forced.arguments.append("--force-new-cluster")
    with leader.paused(), member.paused():
        forced.start()
        wait_log(forced, "ready to serve client requests", 2)
    for one in (leader, member):
        wait_log(one, "this member's history is superseded")
    return forced


ENTER = {"waiting": remove, "superseded": supersede}


@contextlib.contextmanager
def reader(members: list[Process], policy: str) -> Iterator[Callable[[], object]]:
    """Yield a function that reads a key with grpcio, without retries."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.lb_policy_name", policy)]
    with grpc.insecure_channel("ipv4:" + ",".join(one.endpoint for one in members), options) as channel:
        yield lambda: channel.unary_unary("/etcdserverpb.KV/Range")(READ, timeout=CALL_SECONDS)


def use(member: Process, read: Callable[[], object]) -> None:
    """Read until the member has served one of the calls."""

    def served() -> list[str]:
        return re.findall(r'.*grpc_code="OK",grpc_method="Range".*', get(member, "/metrics")[1])

    before = served()
    until(lambda: read() and served() != before, f"{member} is used")


def failures(read: Callable[[], object]) -> int:
    """Return how many of 30 reads fail."""
    count = 0
    for _ in range(30):
        try:
            read()
        except grpc.RpcError:
            count += 1
    return count


def refusals(member: Process) -> float:
    return float(re.findall(r"\nraftkv_drained_calls_total (\S+)", get(member, "/metrics")[1])[0])


@pytest.fixture(scope="module", params=ENTER)
def absent(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Process]]:
    """A member in each of the two states, followed by one that serves."""
    with cluster(tmp_path_factory.mktemp("members"), 3, "--auto-rejoin", *STABLE_LEADER) as running:
        write(running)
        member = follower(running)
        yield [member, ENTER[request.param](running, member, running.leader())]


@pytest.mark.parametrize("policy", POLICIES)
def test_grpcio_uses_the_other_members(absent: list[Process], policy: str) -> None:
    with reader(absent, policy) as read:
        assert failures(read) == 0


@pytest.mark.parametrize("state", ENTER)
def test_grpcio_and_go_leave_the_member(tmp_path: Path, state: str) -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    with cluster(tmp_path, 3, "--auto-rejoin", *STABLE_LEADER) as running, contextlib.ExitStack() as stack:
        member, urls = follower(running), [f"http://{one.endpoint}" for one in running.members]
        readers = {one: stack.enter_context(reader([member, *running.others(member)], one)) for one in POLICIES}
        for read in readers.values():
            use(member, read)
        with (
            steady_puts(urls, 50, reads=True, timeout=0) as puts,
            ENTER[state](running, member, running.leader()).client() as client,
        ):
            since = time.time()
            for policy, read in readers.items():
                # One call may cross the GOAWAY of each member that has stopped serving.
                assert failures(read) <= (2 if state == "superseded" and policy == "round_robin" else 1), policy

            def wait_for_writes() -> None:
                written = client.count(prefix="steady/")
                until(lambda: client.count(prefix="steady/") > written + 3 * REFUSALS, "the client keeps writing")

            # Calls that have piled up at a paused member are refused after it has resumed.
            wait_for_writes()
            refused = refusals(member)
            wait_for_writes()
        assert refusals(member) == refused
        # As with etcd, a put that the member has already proposed has an unknown outcome.
        assert [error for began, error in puts.failures if began > since] == []


@needs("nginx")
@pytest.mark.parametrize("timeout", [0, CALL_SECONDS])
def test_go_repeats_the_calls_that_nginx_delivers(absent: list[Process], tmp_path: Path, timeout: float) -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    before = refusals(absent[0])
    with (
        balancer("nginx", tmp_path, [one.endpoint for one in absent]) as endpoint,
        steady_puts([f"http://{endpoint}"], 20, reads=True, timeout=timeout) as puts,
    ):
        until(lambda: refusals(absent[0]) > before + 2 * REFUSALS, "the member refuses calls")
    assert puts.failures == []
    assert puts.longest_seconds < MAX_PAUSE_SECONDS


@pytest.mark.parametrize("state", ENTER)
def test_the_operator_learns_the_reason_and_saves_the_data(tmp_path: Path, state: str) -> None:
    ca = certificates() / "ca.crt"
    options = {"tls": ClientTls(ca=ca), "peer_tls": True}
    with cluster(tmp_path, 3, "--auto-rejoin", *STABLE_LEADER, *member_flags(), *CHEAP, **options) as running:
        write(running)
        member, leader, flags = follower(running), running.leader(), f"--cacert {ca} --user root:s3cret"
        for command in ("user add root:s3cret", "user grant-role root root", "auth enable"):
            run(running, f"raftctl {command} --cacert {ca}")
        run(running, f"raftctl get {KEY} --endpoints {member.endpoint} {flags}")
        ENTER[state](running, member, leader, flags)
        at, file = f"--endpoints {member.endpoint} {flags}", tmp_path / "saved.db"

        def error_of(command: str) -> str:
            done = attempt(running, f"raftctl {command} {at} --command-timeout 2s")
            return " ".join((done.stdout.decode() + done.stderr).split())

        def error_of_client() -> str:
            with (
                member.client(timeout=2, user="root", password="s3cret") as client,
                pytest.raises(ClientError) as caught,
            ):
                client.get(KEY)
            return str(caught.value)

        # These calls last until their deadline, which may pass before the first response.
        until(lambda: REASONS[state] in error_of(f"get {KEY}"), "raftctl gives the reason")
        until(lambda: REASONS[state] in error_of_client(), "the Python client gives the reason")
        until(lambda: REASONS[state] in error_of("doctor"), "so does the doctor")
        if state == "superseded":
            run(running, f"raftctl endpoint status {at}")
            save_unconfirmed(running, f"raftctl snapshot save {file} {at}")
        else:
            until(lambda: REASONS[state] in error_of("endpoint status"), "the status gives the reason")
            error = until(lambda: re.findall(f".*{REASONS[state]}.*", error_of(f"snapshot save {file}")), "a refusal")
            member.stop()
            run(running, f"{quoted(error[0], 'raftctl snapshot salvage')} {member.data} {file}")
        assert VALUE.decode() in run(running, f"raftctl get --from {file} {KEY}")
