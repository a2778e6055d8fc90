"""Unmodified clients with three endpoints lose no put while one member drains its clients."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.client._core.tls import ClientTls
from raftkv.pb import rpc_pb2
from raftkv.testing import Cluster
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS, until
from tests.integration.cluster.store_files import flip_bit
from tests.support.load import go_client
from tests.support.load.steady_puts import STEADY, steady_puts
from tests.support.load.tls import certificates, member_flags

DRAIN_SECONDS = 4.0
"""Time for which the clients write afterwards. They return to the member about once a second."""


@contextlib.contextmanager
def round_robin(cluster: Cluster, ca: Path | None) -> Iterator[grpc.Channel]:
    target = "ipv4:" + ",".join(member.direct_endpoint for member in cluster.members)
    options = [("grpc.lb_policy_name", "round_robin"), ("grpc.ssl_target_name_override", "localhost")]
    if ca is None:
        channel = grpc.insecure_channel(target, options)
    else:
        channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(ca.read_bytes()), options)
    with channel:
        yield channel


@pytest.mark.parametrize(("stalled", "tls"), [(False, False), (False, True), (True, True)])
def test_no_put_fails_once_the_member_drains_its_clients(stalled: bool, tls: bool) -> None:
    """The Go client also keeps its watches and leases, one of each on that member."""
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    ca = certificates() / "ca.pem" if tls else None
    flags = member_flags() if tls else []
    trust = ClientTls(ca=ca) if tls else None
    with Cluster(3, flags=flags, tls=trust, peer_tls=tls) as cluster, round_robin(cluster, ca) as channel:
        victim = cluster.followers()[0]
        urls = [f"{'https' if tls else 'http'}://{member.direct_endpoint}" for member in cluster.members]
        put = channel.unary_unary("/etcdserverpb.KV/Put", response_deserializer=rpc_pb2.PutResponse.FromString)
        request = rpc_pb2.PutRequest(key=b"steady/grpcio").SerializeToString()
        until(lambda: put(request, WAIT_TIMEOUT_SECONDS).header.member_id == victim.id, "grpcio uses the member")
        with steady_puts(urls, 50, ca=ca, streams=True) as puts:
            if stalled:
                cluster.slow_disk(victim, 600.0)
            else:
                cluster.isolate(victim)
            until(lambda: "draining clients to the other members" in victim.log(), "the member drains its clients")
            since = time.time()
            while time.time() < since + DRAIN_SECONDS:
                for call in [put.future(request, WAIT_TIMEOUT_SECONDS) for _ in range(4)]:
                    assert call.result().header.member_id != victim.id
        assert puts.failures, "the fault did not affect the Go client"
        assert [error for began, error in puts.failures if began > since] == []


def test_no_put_fails_because_a_member_is_repaired() -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    ca, value = certificates() / "ca.pem", b"the value that is damaged on disk"
    flags = [*member_flags(), "--scrub-interval=200ms"]
    with Cluster(3, flags=flags, tls=ClientTls(ca=ca), peer_tls=True) as cluster:
        victim = cluster.followers()[0]
        cluster.client().put("bad", value.decode())

        def file_with_value() -> Path | None:
            with contextlib.suppress(FileNotFoundError):
                return next((path for path in victim.data.glob("member/store/*") if value in path.read_bytes()), None)
            return None

        for other in cluster.others(victim):
            # The client returns to the member a few times during the repair.
            cluster.failpoint(other, "snapshot-sending", "delay(1.5)")
        path = until(file_with_value, "a flush")
        with steady_puts([f"https://{member.direct_endpoint}" for member in cluster.members], 100, ca=ca) as puts:
            flip_bit(path, path.read_bytes().index(value))
            until(lambda: "serving all clients again" in victim.log(), "the member returns")
            cluster.wait_ready()
        assert "repaired the store from member" in victim.log()
        assert puts.failures == []
