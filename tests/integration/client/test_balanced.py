"""Both clients with one endpoint that hides three members: a TCP balancer, or a name with several addresses."""

import contextlib
import time
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.client import Client, ClientError, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb import v3lock_pb2
from raftkv.testing import Cluster, MemberProcess, until
from tests.integration.client.streams import background, both_clients, gauge, values
from tests.support.programs.balancers import balancer, needs
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import CALL_SECONDS


@pytest.fixture
def three() -> Iterator[Cluster]:
    with ForkingCluster(3) as running:
        running.wait_ready()
        yield running


def one_name(members: Sequence[MemberProcess]) -> list[str]:
    """Return an endpoint for which gRPC's resolver gives these addresses, in this order, as it would for a DNS name."""
    return ["ipv4:" + ",".join(member.endpoint for member in members)]


def member_of(client: Client) -> int:
    return int(client.call(rpcs.STATUS, pb.StatusRequest()).header.member_id)


def connections(member: MemberProcess) -> float:
    with urllib.request.urlopen(f"http://{member.direct_endpoint}/metrics", timeout=CALL_SECONDS) as answer:
        return MetricsPage(answer.read().decode()).total("raftkv_client_connections")


@pytest.mark.parametrize("endpoint", ["name", pytest.param("haproxy", marks=needs("haproxy"))])
@pytest.mark.parametrize(("ttl", "seconds"), [(60, 0), pytest.param(10, 25, marks=pytest.mark.soak)])
def test_the_clients_leave_a_member_that_is_cut_off(
    three: Cluster, tmp_path: Path, endpoint: str, ttl: int, seconds: int
) -> None:
    member = three.followers()[0]
    members = [member, *three.others(member)]
    with contextlib.ExitStack() as stack:
        endpoints = one_name(members)
        if endpoint == "haproxy":
            # Without its option to end sessions, which a Service of Kubernetes lacks too.
            addresses = [one.endpoint for one in members]
            endpoints = [
                stack.enter_context(balancer("haproxy", tmp_path, addresses, "on-marked-down shutdown-sessions"))
            ]

        def arriving_at_the_member(kind: int) -> Client | None:
            client = stack.enter_context(both_clients(endpoints))[kind]
            return client if member_of(client) == member.id else None

        clients = [until(lambda kind=kind: arriving_at_the_member(kind), "it is the member's turn") for kind in (0, 1)]
        locks = [stack.enter_context(client.lock(f"job{number}", ttl=ttl)) for number, client in enumerate(clients)]
        watches = [stack.enter_context(client.watch("key")) for client in clients]
        with three.isolate(member):
            three.leader(other_than=member).client().put("key", "elsewhere")
            assert [values(watch, 1) for watch in watches] == [[b"elsewhere"]] * 2
            time.sleep(seconds)
            for client, lock in zip(clients, locks, strict=True):
                lock.check()
                client.put("fenced", "v", fence=lock)
                assert member_of(client) != member.id


def test_watches_leave_a_frozen_member(three: Cluster) -> None:
    member = three.followers()[0]
    with both_clients(one_name([member, *three.others(member)])) as clients:
        watches = [client.watch("key") for client in clients]
        with three.pause(member):
            three.leader(other_than=member).client().put("key", "elsewhere")
            assert [values(watch, 1) for watch in watches] == [[b"elsewhere"]] * 2


@pytest.mark.parametrize("kind", [0, 1], ids=["Client", "AsyncClient"])
def test_the_old_connection_closes_after_its_last_call(kind: int) -> None:
    with ForkingCluster(1) as cluster, both_clients(cluster.endpoints) as clients:
        client, member = clients[kind], cluster.members[0]
        lock = rpcs.Rpc("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest, v3lock_pb2.LockResponse)
        first, second = (client.lease(600).id for _ in range(2))
        held = client.call(lock, lock.request(name=b"job", lease=first))
        waiting = background(client.call, lock, lock.request(name=b"job", lease=second))
        until(lambda: client.count("job/") == 2, "the second call waits")
        watch = client.watch("key")

        def count_is(expected: int) -> None:
            # One connection asks for the metrics.
            until(lambda: connections(member) == expected + 1, f"the client has {expected} connections")

        count_is(1)
        with pytest.raises(ClientError):
            client.call(lock, lock.request(name=b"job", lease=client.lease(600).id), timeout=0.2)
        client.put("key", "new connection")
        count_is(2)
        assert values(watch, 1) == [b"new connection"]
        streams = gauge(member.endpoint, "watch_stream")
        watch.close()
        until(lambda: gauge(member.endpoint, "watch_stream") < streams, "the stream has ended")
        count_is(2)
        client.delete(held.key)
        assert waiting.result(CALL_SECONDS).key == b"job/%x" % second
        count_is(1)
