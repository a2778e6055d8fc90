"""A mirror's copy of a lease lives as long as the original, and its keys return if it does not."""

import contextlib
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from raftctl.transfer import mirror_leases
from raftctl.transfer.mirror_leases import ENDED_TTL, MirrorLeases
from raftkv.client import Client, LeaseInfo
from raftkv.testing import InProcessMember, until
from tests.support.mirrors import mirror
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import LONG_TIMEOUTS

TTL = 600


@pytest.fixture
def members() -> Iterator[tuple[InProcessMember, InProcessMember]]:
    with InProcessMember() as source, InProcessMember() as destination:
        yield source, destination


@pytest.fixture
def clients(members: tuple[InProcessMember, ...]) -> list[Client]:
    return [member.client(timeout=60) for member in members]


@pytest.fixture
def endpoints(members: tuple[InProcessMember, ...]) -> list[str]:
    return [member.endpoints for member in members]


def test_an_idle_mirror_renews_a_copy_only_while_the_original_lives(
    clients: list[Client], endpoints: list[str]
) -> None:
    old, new = clients
    lease = old.lease(TTL).id
    old.put("/started", "1")
    with mirror(*endpoints, "--prefix", "/"):
        until(lambda: new.get("/started"), "the mirror runs")
        # A shorter copy needs renewals soon, while the original cannot expire on a slow machine.
        new.lease(8, lease_id=lease)
        old.put("/key", "1", lease=lease)
        until(lambda: new.get("/key"), "the key is copied")
        seen = [new.lease_info(lease).remaining]
        until(lambda: seen.append(new.lease_info(lease).remaining) or seen[-1] > seen[-2], "the copy is renewed")
        assert new.lease_info(lease).ttl == 8
        old.revoke_lease(lease)
        until(lambda: new.lease_info(lease) is None, "the copy expires")


def test_a_mirror_within_one_cluster_keeps_no_lease_alive(clients: list[Client]) -> None:
    client = clients[0]
    lease = client.lease(2).id
    with contextlib.closing(MirrorLeases(client, client, copy_all=True)) as leases:
        until(lambda: leases.renew() or client.lease_info(lease) is None, "the lease expires")


def test_the_keys_of_a_lost_copy_are_written_again(clients: list[Client], endpoints: list[str]) -> None:
    old, new = clients
    lease = old.lease(TTL).id
    old.put("a", "1", lease=lease)
    with mirror(*endpoints):
        until(lambda: new.get("a"), "the key is copied")
        new.revoke_lease(lease)
        old.put("b", "1", lease=lease)
        until(lambda: new.count("") == 2, "both keys are copied")
    assert new.lease_info(lease, keys=True).keys == ["a", "b"]


def test_a_resumed_mirror_copes_with_leases_that_ended_on_either_side(
    clients: list[Client], endpoints: list[str]
) -> None:
    old, new = clients
    living, ended = old.lease(TTL), old.lease(TTL)
    old.put("expired at the destination", "1", lease=living)
    revision = old.put("deleted", "1", lease=ended)
    old.put("detached", "1", lease=ended)
    old.put("detached", "2")
    ended.revoke()
    old.put("done", "1")
    with mirror(*endpoints, "--rev", str(revision)):
        until(lambda: new.get("done"), "the mirror has caught up")
    assert {item.key: item.lease for item in new.scan()} == {item.key: item.lease for item in old.scan()}
    assert {new.lease_info(lease).ttl for lease in new.lease_ids()} == {TTL, ENDED_TTL}


def test_a_user_omits_only_the_leases_with_keys_of_others(clients: list[Client], endpoints: list[str]) -> None:
    old, new = clients
    own, shared = old.lease(TTL).id, old.lease(2 * TTL).id
    old.put("/own", "1", lease=own)
    old.put("/shared", "1", lease=shared)
    new.put("foreign", "1", lease=new.lease(TTL, lease_id=shared))
    for endpoint, permission in zip(endpoints, ("read", "readwrite"), strict=True):
        for command in (
            "role add mirror",
            f"role grant-permission mirror {permission} / --prefix",
            "user add mirror:secret",
            "user grant-role mirror mirror",
            "user add root --no-password",
            "auth enable",
        ):
            assert raftctl("--endpoints", endpoint, *LONG_TIMEOUTS, *command.split()).status == 0
    with (
        mirror(*endpoints, "--prefix", "/", "--user", "mirror:secret", "--dest-user", "mirror:secret") as running,
        Client(endpoints[1], user="mirror", password="secret", timeout=60) as reader,
    ):
        until(lambda: reader.count("/") == 2, "the keys are copied")
        assert [item.lease for item in reader.scan(prefix="/")] == [own, 0]
        assert "without their leases" in running.stderr.readline()


def test_thousands_of_long_leases_do_not_delay_a_short_one(monkeypatch: pytest.MonkeyPatch) -> None:
    short, ttl, everything = 1, 2, range(1, 3001)
    checked: list[int] = []

    def now() -> float:
        return len(checked) * 0.002

    def info(lease: int) -> LeaseInfo:
        seconds = ttl if lease == short else TTL
        return LeaseInfo(lease, seconds, seconds, [])

    monkeypatch.setattr(mirror_leases, "time", SimpleNamespace(monotonic=now))
    source = SimpleNamespace(
        lease_info=lambda lease: checked.append(lease) or info(lease), lease_ids=lambda: everything
    )
    with contextlib.closing(MirrorLeases(source, SimpleNamespace(lease_info=info), copy_all=True)) as leases:
        leases.provide({short})
        leases.renew()
    assert set(checked) == set(everything)
    assert checked.count(short) > 2 * now() / ttl
