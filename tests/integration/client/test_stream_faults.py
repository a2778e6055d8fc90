"""Watches, leases, locks and elections of both clients while members fail.

Guarantees: safe-client.
"""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError, LeadershipLost, Unavailable
from raftkv.testing import MemberGroup, MemberProcess, until
from tests.integration.client.streams import (
    ALSO_ON_ETCD,
    background,
    both_clients,
    compact,
    queued,
    values,
    wait_for_progress,
)
from tests.support import users
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import SLOW_KINDS, serve_members

PROMPT_SECONDS = 30.0
"""Limit of what takes a few seconds, on a busy machine. tests/unit/client checks the exact times."""


@pytest.fixture(scope="module")
def shared(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MemberGroup]:
    with serve_members(kind, tmp_path_factory.mktemp("cluster"), 3) as running:
        yield running


@pytest.fixture
def cluster(shared: MemberGroup) -> Iterator[MemberGroup]:
    yield shared
    for member in shared.members:
        if member.running():
            member.signal(signal.SIGCONT)
    shared.start()


def beginning_with(first: MemberProcess, cluster: MemberGroup) -> list[str]:
    return [member.endpoint for member in (first, *cluster.others(first))]


def check_moving_away(cluster: MemberGroup, fault: Callable[[MemberProcess], object], prefix: str) -> None:
    """Check that watches, leases and locks go on after a fault of the leader, to which the clients are connected."""
    leader = cluster.leader()
    others = [member.endpoint for member in cluster.others(leader)]
    with both_clients(beginning_with(leader, cluster)) as clients, Client(others, timeout=CALL_SECONDS) as writer:
        spaces = [client.namespace(prefix) for client in clients]
        watches = [keys.watch("k") for keys in spaces]
        holders = [keys.lock(f"job{number}", ttl=15).acquire() for number, keys in enumerate(spaces)]
        spaces[0].put("k", "before")
        fault(leader)
        cluster.leader(other_than=leader)
        until(lambda: writer.create(f"{prefix}k/elected", "") or True, "the new leader accepts writes")
        writer.put(f"{prefix}k", "after")
        for watch in watches:
            assert [watch.next(PROMPT_SECONDS).value for _ in range(2)] == [b"before", b"after"]
            assert not watch.wait(0)
        for keys, held in zip(spaces, holders, strict=True):
            # This needs a renewal in the last second, so at another member.
            until(lambda: held.lease.remaining > held.lease.ttl - 1 or held.lost, "the lease is renewed")  # noqa: B023
            assert keys.get(held.key) is not None
            keys.put("fenced", "", fence=held)


@pytest.mark.parametrize("fault", [MemberProcess.pause, MemberProcess.kill])
def test_streams_leave_a_failed_leader(cluster: MemberGroup, fault: Callable[..., None], prefix: str) -> None:
    check_moving_away(cluster, fault, prefix)


def test_streams_leave_a_partitioned_leader(tmp_path: Path) -> None:
    """The proxies between the members understand only raftkv's protocol, so this does not run against etcd."""
    with ForkingCluster(3, directory=tmp_path) as cluster:
        check_moving_away(cluster, cluster.isolate, "")


def test_a_watch_delivers_each_event_once_while_its_only_member_restarts(cluster: MemberGroup, prefix: str) -> None:
    """An idle watch on the same stream resumes too, although the revision at which it began is compacted."""
    member = cluster.followers()[0]
    with both_clients(member.endpoint) as clients, cluster.leader().client(timeout=CALL_SECONDS) as writer:
        watches = [client.watch(f"{prefix}k") for client in clients]
        idle = [client.watch(f"{prefix}idle") for client in clients]
        revision = compact(writer)
        for client in clients:
            wait_for_progress(client, revision)
        for number in range(20):
            if number % 8 == 5:
                member.kill()
            elif number % 8 == 7:
                cluster.start()
            writer.put(f"{prefix}k", str(number))
        writer.put(f"{prefix}idle", "at last")
        for watch in watches:
            assert values(watch, 20) == [b"%d" % number for number in range(20)]
        assert [values(watch, 1) for watch in idle] == [[b"at last"]] * 2


@ALSO_ON_ETCD
def test_terms_and_observers_go_on_after_the_leader_is_killed(cluster: MemberGroup, prefix: str) -> None:
    leader = cluster.leader()
    with both_clients(beginning_with(leader, cluster)) as clients, contextlib.ExitStack() as stack:
        spaces = [client.namespace(prefix) for client in clients]
        elections = [keys.election("post", ttl=60) for keys in spaces]
        terms = [stack.enter_context(contextlib.closing(one.terms(str(n)))) for n, one in enumerate(elections)]
        observers = [stack.enter_context(contextlib.closing(one.observe(timeout=CALL_SECONDS))) for one in elections]
        term = next(terms[0])
        assert [next(observer).value for observer in observers] == [b"0", b"0"]
        for number in (1, 0):
            waiting = background(next, terms[number])
            queued(spaces[0], "post", 2)
            if number:
                leader.kill()
                cluster.leader(other_than=leader)
                until(lambda: spaces[0].count() and spaces[1].count(), "both clients have found a member")
            spaces[0].revoke_lease(term.lease.id)
            assert term.wait_lost(CALL_SECONDS)
            following = waiting.result(CALL_SECONDS)
            with pytest.raises(LeadershipLost):
                spaces[1 - number].put("k", "", fence=term)
            assert following.token > term.token
            term = following
            assert [next(observer).key for observer in observers] == [term.key] * 2


def test_every_wait_times_out_while_the_cluster_is_frozen(cluster: MemberGroup, prefix: str) -> None:
    def timed(wait: Callable[[], object]) -> float:
        began = time.monotonic()
        with contextlib.suppress(TimeoutError, Unavailable):
            assert wait() is False
        return time.monotonic() - began

    def waits(client: Client, name: str) -> list[Callable[[], object]]:
        keys = client.namespace(prefix)
        watch, election, lock = keys.watch("k"), keys.election(name, ttl=600), keys.lock(name, ttl=600)
        term, observer = election.campaign(""), election.observe(timeout=0.5)
        next(observer)
        return [
            lambda: watch.next(0.5),
            lambda: keys.watch("k", timeout=0.5),
            lambda: keys.lease(600, timeout=0.5),
            lambda: term.lease.wait_lost(0.5),
            lambda: term.wait_lost(0.5),
            lambda: lock.acquire(timeout=0.5),
            lambda: election.campaign("", timeout=0.5),
            lambda: next(election.terms("", timeout=0.5)),
            lambda: next(observer),
        ]

    with both_clients(cluster.endpoints) as clients:
        prepared = [wait for number, client in enumerate(clients) for wait in waits(client, f"post{number}")]
        # These are in the queue when the cluster freezes, and then cannot leave it.
        lock = [client.namespace(prefix).lock("post0", ttl=600, timeout=3) for client in clients]
        running = [background(timed, one.acquire) for one in lock]
        until(lambda: clients[0].count(f"{prefix}post0/") == 3 or any(one.done() for one in running))
        for member in cluster.members:
            member.pause()
        running += [background(timed, wait) for wait in prepared]
        # The timeout of the clients is twice as long.
        assert max(one.result(2 * CALL_SECONDS) for one in running) < PROMPT_SECONDS


@pytest.mark.parametrize("kind", SLOW_KINDS)
def test_watches_survive_the_loss_of_the_quorum_and_of_their_token(kind: str, tmp_path: Path) -> None:
    with serve_members(kind, tmp_path, 2, *users.CHEAP) as cluster:
        survivor, (lost,) = cluster.leader(), cluster.followers()
        with survivor.client(timeout=CALL_SECONDS) as client:
            users.set_up(client)
        with both_clients(survivor.endpoint, user="root", password=users.PASSWORD) as clients:
            watches = [client.watch("k") for client in clients]
            # This ends the tokens.
            clients[0].auth.change_password("root", users.PASSWORD)
            lost.pause()
            for client, watch in zip(clients, watches, strict=True):
                with pytest.raises(ClientError):
                    client.get("k", timeout=0.5)
                until(lambda: watch.problem, "the member has ended the stream")  # noqa: B023
            assert not any(watch.wait(0.5) for watch in watches)
            lost.signal(signal.SIGCONT)
            until(lambda: clients[0].put("k", "v"))
            assert [values(watch, 1) for watch in watches] == [[b"v"], [b"v"]]


def test_a_learner_as_the_first_endpoint_is_skipped(cluster: MemberGroup, prefix: str) -> None:
    learner = cluster.add_member(learner=True)
    endpoints = beginning_with(learner, cluster)
    with both_clients(endpoints) as watching, both_clients(endpoints) as locking:
        watches = [client.watch(f"{prefix}k") for client in watching]
        for client in locking:
            with client.lock(f"{prefix}job") as held:
                client.put(f"{prefix}k", "v", fence=held)
        assert [values(watch, 2) for watch in watches] == [[b"v", b"v"]] * 2
    cluster.remove_member(learner)
