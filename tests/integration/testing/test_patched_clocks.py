"""The fixtures keep real time, whatever a test does to the clock of its process (docs/testing.md)."""

import contextlib
from collections.abc import Iterator
from unittest import mock

import freezegun
import grpc
import pytest
import time_machine

from raftkv.client import ClientError
from raftkv.testing import CLIENTS, Cluster, HostedMember, InProcessMember, until


@contextlib.contextmanager
def mocks() -> Iterator[None]:
    with mock.patch("time.monotonic", return_value=1e9), mock.patch("time.sleep", side_effect=AssertionError):
        yield


PATCHES = {
    "freezegun": lambda: freezegun.freeze_time("2020-01-01"),
    "time-machine": lambda: time_machine.travel(0, tick=False),
    "mocks": mocks,
}


def wait_under_the_patch() -> None:
    with pytest.raises(TimeoutError):
        until(lambda: False, seconds=0.3)


def test_leases_expire_after_the_clock_was_patched() -> None:
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(InProcessMember()), stack.enter_context(HostedMember())]
        for patch in PATCHES.values():
            with patch():
                members.append(stack.enter_context(InProcessMember()))
                wait_under_the_patch()
        clients = [member.client(timeout=60) for member in members]
        for client in clients:
            client.put("key", "value", lease=client.lease(2).id)
        until(lambda: all(client.get("key") is None for client in clients), "the leases have expired", seconds=60)


def test_the_proxies_delay_in_real_time() -> None:
    with Cluster(members=1) as cluster, freezegun.freeze_time("2020-01-01", ignore=["grpc.", "raftkv.client"]):
        cluster.delay(0.05, CLIENTS, cluster.members[0])
        cluster.client(timeout=60).put("key", "value")


@pytest.mark.parametrize("name", ["freezegun", "time-machine"])
def test_calls_of_grpcio_fail_under_a_past_date(raftkv: HostedMember, name: str) -> None:
    with grpc.insecure_channel(raftkv.endpoints) as channel, PATCHES[name](), pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=60)
    assert caught.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED


@pytest.mark.parametrize("name", ["freezegun", "time-machine"])
def test_calls_of_the_client_end_under_a_past_date(raftkv: HostedMember, name: str) -> None:
    client = raftkv.client(timeout=60)
    client.put("key", "value")
    with PATCHES[name]():
        for _ in ("connected", "not connected"):
            with pytest.raises(ClientError):
                client.get("key", timeout=0.3)
    assert client.get("key").value == b"value"
