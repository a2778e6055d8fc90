"""Calls to a real cluster whose members freeze, stop, learn and are replaced.

Guarantees: safe-client.
"""

import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, NotConnected, OutcomeUnknown, Unavailable
from raftkv.testing import MemberGroup, until
from tests.integration.client.streams import ALSO_ON_ETCD, one_client_each
from tests.support.programs.processes import CALL_SECONDS, cluster
from tests.support.programs.servers import serve_members

type Connect = Callable[..., Client]


@pytest.fixture(scope="module")
def three(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MemberGroup]:
    with serve_members(kind, tmp_path_factory.mktemp("cluster"), 3) as running:
        yield running


@one_client_each("role", "leader", "follower")
def test_a_read_moves_on_from_a_frozen_member(connect: Connect, three: MemberGroup, role: str) -> None:
    frozen = three.leader() if role == "leader" else three.followers()[0]
    client = connect([member.endpoint for member in (frozen, *three.others(frozen))])
    revision = until(lambda: client.put("k", "v"))
    frozen.pause()
    try:
        # Less than the time after which keepalive would end the connection.
        assert client.get("k", timeout=12).revision >= revision
    finally:
        frozen.signal(signal.SIGCONT)


def test_a_client_that_follows_the_members_leaves_the_only_one_it_was_given(
    connect: Connect, three: MemberGroup, prefix: str
) -> None:
    given = three.followers()[0]
    client = connect(given.endpoint, follow_members=True)
    with client.watch(prefix) as watch:
        until(lambda: set(client.endpoints) == {member.endpoint for member in three.members})
        given.pause()
        try:
            assert client.get(prefix, timeout=12) is None
            revision = client.put(prefix, "v")
            assert watch.next(CALL_SECONDS).revision == revision
        finally:
            given.signal(signal.SIGCONT)


@ALSO_ON_ETCD
@one_client_each("role", "leader", "follower")
def test_no_write_is_applied_twice_or_denied_wrongly_during_a_graceful_stop(
    connect: Connect, three: MemberGroup, kind: str, prefix: str, role: str
) -> None:
    stopped, done = three.leader() if role == "leader" else three.followers()[0], threading.Event()
    keys = connect([member.endpoint for member in (stopped, *three.others(stopped))]).namespace(prefix)
    acknowledged, unknown = [], []

    def write(writer: int) -> None:
        while not done.is_set():
            key = f"{writer}/{len(acknowledged) + len(unknown)}"
            try:
                keys.put(key, "v")
                acknowledged.append(key)
            except OutcomeUnknown:
                unknown.append(key)

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write, number) for number in range(4)]
        try:
            until(lambda: len(acknowledged) > 20)
            stopped.signal(signal.SIGTERM)
            stopped.wait()
            before = len(acknowledged)
            until(lambda: len(acknowledged) > before + 20)
        finally:
            done.set()
            three.start()
    assert [writer.exception() for writer in writers] == [None] * 4
    versions = {item.key: item.version for item in keys.scan()}
    assert set(versions.values()) == {1}
    assert set(acknowledged) <= set(versions) <= {*acknowledged, *unknown}
    assert not unknown or kind == "etcd"


@ALSO_ON_ETCD
def test_a_learner_is_skipped_and_replaced_members_are_followed(
    connect: Connect, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for side in ("_async", "_sync"):
        monkeypatch.setattr(f"raftkv.client.{side}.connections.MEMBER_LIST_SECONDS", 0.1)
    with serve_members(kind, tmp_path, 1, "--strict-reconfig-check=false") as running:
        old, new = running.members[0], running.add_member(learner=True)
        both = [new.endpoint, old.endpoint]
        revision = connect(both).put("k", "v")
        assert connect(both).get("k").revision == revision
        connect(both).lock("lock").acquire().release()
        client = connect(old.endpoint, follow_members=True)
        client.get("k")
        running.promote(new)
        until(lambda: new.endpoint in client.endpoints)
        if running.leader() is old:
            connect(both).admin.move_leader(new.id)
        running.remove_member(old)
        assert client.get("k").revision == revision


def test_calls_wait_for_a_member_that_restarts(connect: Connect, tmp_path: Path) -> None:
    def noticed() -> bool:
        with pytest.raises(Unavailable) as caught:
            impatient.admin.status()
        return isinstance(caught.value, NotConnected)

    with cluster(tmp_path, 1) as running, ThreadPoolExecutor() as pool:
        client, impatient = connect(running.endpoints), connect(running.endpoints, dial_timeout=0.3)
        until(lambda: impatient.put("k", "1"))
        running.kill()
        until(noticed)
        with pytest.raises(NotConnected):
            impatient.put("k", "2")
        put, status = pool.submit(client.put, "k", "3"), pool.submit(client.admin.status, running.endpoints)
        with pytest.raises(TimeoutError):
            status.result(0.2)
        running.start()
        assert status.result().member_id
        assert (put.result(), 2) == (client.get("k").revision, client.get("k").version)
