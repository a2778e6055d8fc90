"""Elections of both clients on one member.

Guarantees: exclusive-locks.
"""

import contextlib

import pytest

from raftkv.client import LeadershipLost, Namespace, codecs
from raftkv.testing import until
from tests.integration.client.streams import ALSO_ON_ETCD, background, compacting_before_the_next_watch, queued
from tests.support.programs.processes import CALL_SECONDS

type Keys = Namespace[bytes]


@ALSO_ON_ETCD
def test_a_leader_campaigns_proclaims_and_resigns(keys: Keys) -> None:
    election = keys.election("post", ttl=60)
    assert election.leader() is None
    with election.campaign("a") as first:
        with pytest.raises(TimeoutError, match="'post' was not acquired"):
            election.campaign("b", timeout=0)
        leader = election.leader()
        assert leader is not None
        assert (leader.key, leader.value, leader.create_revision) == (first.key, b"a", first.token)
        first.proclaim("a2")
        leader = election.leader()
        assert leader is not None
        assert (leader.value, leader.create_revision, leader.lease) == (b"a2", first.token, first.lease.id)
        campaigning = background(election.campaign, "b")
        queued(keys, "post", 2)
    second = campaigning.result(CALL_SECONDS)
    assert second.token > first.token
    with pytest.raises(LeadershipLost):
        keys.put("k", "v", fence=first)
    keys.delete(second.key)
    with pytest.raises(LeadershipLost):
        second.proclaim("too late")
    assert election.leader() is None
    second.release()


def test_a_leader_that_lost_its_lease_can_campaign_again(keys: Keys) -> None:
    election = keys.namespace(codec=codecs.JSON).election("again", ttl=60)
    first = election.campaign({"host": 1})
    keys.revoke_lease(first.lease.id)
    assert first.wait_lost(CALL_SECONDS)
    with election.campaign({"host": 2}) as second:
        assert second.token > first.token
        # The old term has nothing to do with the new one.
        first.release()
        leader = election.leader()
        assert leader is not None
        assert leader.value == {"host": 2}


def test_terms_go_on_after_a_lost_term_and_a_lost_candidacy(keys: Keys) -> None:
    election = keys.election("terms", ttl=60)
    with contextlib.closing(election.terms("me", timeout=CALL_SECONDS)) as terms:
        first = next(terms)
        keys.revoke_lease(first.lease.id)
        with election.campaign("rival"):
            waiting = background(next, terms)
            keys.revoke_lease(queued(keys, "terms", 2)[1].lease)
        second = waiting.result(CALL_SECONDS)
        keys.put("k", "v", fence=second)
        third = next(terms)
        assert (first.lost, second.lost, third.lost) == (True, True, False)
        assert first.token < second.token < third.token
    assert election.leader() is None


@ALSO_ON_ETCD
def test_an_observer_gets_every_leader_in_order(keys: Keys) -> None:
    election = keys.election("seen", ttl=60)
    with contextlib.closing(election.observe(timeout=CALL_SECONDS)) as observed:
        expected = []
        for number in range(5):
            term = election.campaign(f"{number}")
            if not number:
                # The observer has started; it reads the later responses only at the end.
                assert next(observed).value == b"0"
            term.proclaim(f"{number} again")
            if number % 2:
                keys.revoke_lease(term.lease.id)
            else:
                term.release()
            expected += [b"%d" % number, b"%d again" % number]
        assert [next(observed).value for _ in expected[1:]] == expected[1:]


def test_observing_an_election_survives_compaction(keys: Keys, live: str) -> None:
    election = keys.election("kept", ttl=60)
    with (
        compacting_before_the_next_watch(live) as watches,
        election.campaign("a") as term,
        contextlib.closing(election.observe()) as observed,
    ):
        assert next(observed).value == b"a"
        following = background(next, observed)
        until(lambda: watches() == 2, "the observer watches again")
        term.proclaim("b")
        assert following.result(CALL_SECONDS).value == b"b"


def test_the_iterations_of_an_election_time_out(keys: Keys) -> None:
    election = keys.election("slow", ttl=60)
    with pytest.raises(TimeoutError, match="the leader of 'slow' did not change within 0 s"):
        next(election.observe(timeout=0))
    with election.campaign("a"), pytest.raises(TimeoutError, match="'slow' was not acquired within 0 s"):
        next(election.terms("b", timeout=0))
