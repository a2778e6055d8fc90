"""Members behind each load balancer of deploy/balancers, with the settings there."""

import asyncio
import contextlib
import itertools
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import until
from tests.integration.cluster.overload.connections import connect
from tests.integration.cluster.overload.limited_members import ALL, MIB, fill, metric
from tests.support.programs.balancers import PROGRAMS, balancer, needs
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, cluster, wait_log
from tests.support.watching import Stream

PUT = "/etcdserverpb.KV/Put"
ALL_NAMES = pytest.mark.skipif(not all(PROGRAMS.values()), reason="a load balancer is not installed: run .ci/install")


def channel_to(endpoint: str) -> grpc.Channel:
    """Return a connection of its own, which never repeats a call."""
    return grpc.insecure_channel(endpoint, [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_retries", 0)])


def put(channel: grpc.Channel, key: bytes, size: int = 1) -> int:
    """Return the ID of the member that has answered."""
    request = pb.PutRequest(key=key, value=bytes(size)).SerializeToString()
    return pb.PutResponse.FromString(channel.unary_unary(PUT)(request, CALL_SECONDS)).header.member_id


def answering(endpoint: str) -> set[int]:
    """Return the members that answer ten new clients; none if a call fails."""
    found = set()
    for _ in range(10):
        with channel_to(endpoint) as channel:
            try:
                found.add(put(channel, b"other"))
            except grpc.RpcError:
                return set()
    return found


@ALL_NAMES
@pytest.mark.parametrize("quiet_seconds", [0, pytest.param(70, marks=pytest.mark.soak)])
def test_the_settings_pass_a_large_put_a_quiet_watch_and_a_killed_member(tmp_path: Path, quiet_seconds: int) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as running, contextlib.ExitStack() as stack:
        members = [member.endpoint for member in running.members]
        endpoints = {name: stack.enter_context(balancer(name, tmp_path, members)) for name in PROGRAMS}
        watches = {name: stack.enter_context(Stream(endpoint)) for name, endpoint in endpoints.items()}
        for name, watch in watches.items():
            watch.create(key=name.encode())
            assert watch.next().created
        time.sleep(quiet_seconds)
        for name, endpoint in endpoints.items():
            with channel_to(endpoint) as channel:
                put(channel, name.encode(), 1_400_000)
            assert len(watches[name].next().events[0].kv.value) == 1_400_000
        running.followers()[0].kill()
        for name, endpoint in endpoints.items():
            until(lambda endpoint=endpoint: len(answering(endpoint)) == 2, f"{name} uses the other two members")


@pytest.mark.soak
@pytest.mark.parametrize("name", [pytest.param(name, marks=needs(name)) for name in ("haproxy", "nginx", "caddy")])
def test_a_stop_loses_no_request(tmp_path: Path, name: str) -> None:
    """Traefik is missing, because it does not repeat a failed connect."""
    outcomes, finished = Counter[object](), threading.Event()

    def write(key: int) -> None:
        # Behind HAProxy, the client itself repeats a call that GOAWAY has kept from starting.
        with grpc.insecure_channel(endpoint, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            while not finished.is_set():
                try:
                    outcomes[put(channel, b"%d" % key)] += 1
                except grpc.RpcError as error:
                    outcomes[f"{error.code()}: {error.details()}"] += 1

    with (
        cluster(tmp_path, 3, *STABLE_LEADER) as running,
        balancer(name, tmp_path, [member.endpoint for member in running.members]) as endpoint,
        ThreadPoolExecutor(24) as threads,
        contextlib.ExitStack() as stack,
    ):
        stack.callback(finished.set)
        writers = [threads.submit(write, key) for key in range(24)]
        for member in itertools.islice(itertools.cycle(running.followers()), 10):
            until(lambda member=member: member.id in answering(endpoint), f"{name} uses {member}")
            member.stop()
            member.start()
            member.wait_ready()
    for writer in writers:
        writer.result()
    print(outcomes)
    assert not [outcome for outcome in outcomes if isinstance(outcome, str)]


@pytest.mark.parametrize(
    "name",
    [pytest.param("caddy", marks=needs("caddy")), pytest.param("traefik", marks=[needs("traefik"), pytest.mark.soak])],
)
async def test_stalled_readers_do_not_block_the_others_on_their_connection(tmp_path: Path, name: str) -> None:
    with (
        cluster(tmp_path, 1, "--memory-limit-bytes", str(256 * MIB)) as running,
        balancer(name, tmp_path, [running.members[0].endpoint]) as endpoint,
    ):
        member = running.members[0]
        fill(member, 20, MIB)
        async with contextlib.AsyncExitStack() as stack:
            healthy, *stalled = [await stack.enter_async_context(connect(endpoint)) for _ in range(8)]
            watch = await healthy.begin("Watch/Watch", pb.WatchRequest(create_request={"key": b"quiet"}), end=False)
            await watch.next()
            for number, connection in enumerate(stalled):
                await connection.begin("KV/Range", pb.RangeRequest(**ALL, limit=100 + number), read=False)
            await asyncio.to_thread(until, lambda: metric(member, "raftkv_reads_waiting_for_memory"), "memory is short")
            for _ in range(3):
                response = await healthy.unary("KV/Range", pb.RangeRequest(**ALL))
                assert len(pb.RangeResponse.FromString(response).kvs) == 20
            await healthy.unary("KV/Put", pb.PutRequest(key=b"quiet"))
            assert pb.WatchResponse.FromString(await watch.next()).events
        wait_log(member, "resetting a stream")
