"""What follows from the hashes of the members: who is right, and who may leave for a repair."""

import asyncio
from unittest.mock import Mock

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import ConfState
from raftkv.replica.integrity.consistency import Comparison, ConsistencyChecker
from raftkv.replica.integrity.repairs import may_leave
from raftkv.replica.state.changes import StateHash, hash_state
from raftkv.replica.state.membership import Membership
from raftkv.store.engine import AUTH, LEASES, META, Backend
from raftkv.store.mvcc import Store


def compared(digests: str, voters: int = 3) -> Comparison:
    """One letter for each member, from ID 1: its hash, as a capital if it is damaged, or `-` without an answer."""
    answers = {member: one for member, one in enumerate(digests, 1) if one != "-"}
    damaged = [member for member, one in answers.items() if one.isupper()]
    return Comparison(
        7, range(1, voters + 1), {member: one.lower().encode() for member, one in answers.items()}, damaged
    )


@pytest.mark.parametrize(
    ("digests", "voters", "majority", "undecided"),
    [
        ("aaa", 3, b"a", False),
        ("baa", 3, b"a", False),
        ("a-A", 3, b"a", False),
        ("a--", 3, None, False),
        ("ab-", 3, None, True),
        ("abc", 3, None, True),
        ("aabb", 4, None, True),
        ("aa---", 5, None, False),
        # Learners do not count.
        ("ab-bb", 3, None, True),
        ("abb", 1, b"a", False),
    ],
)
def test_a_majority_is_one_of_all_voters(digests: str, voters: int, majority: bytes | None, undecided: bool) -> None:
    found = compared(digests, voters)
    assert (found.majority(), found.undecided) == (majority, undecided)


def test_the_member_that_is_repaired_does_not_confirm_its_new_store() -> None:
    assert compared("aab").majority(without={1}) is None
    assert compared("aab").majority(without={3}) == b"a"


@pytest.mark.parametrize(
    ("digests", "voters", "leaving"),
    [
        ("Aaa", 3, [1]),
        ("Aa-", 3, []),
        ("Aab", 3, []),
        ("aAA", 3, [2]),
        ("AAA", 3, []),
        ("Aa", 2, []),
        ("AAAaa", 5, [1, 2]),
        ("AAaa-", 5, [1]),
        # A learner may be the healthy source, and may always be spared.
        ("AAAa", 3, [1]),
        ("aa-A", 3, [4]),
    ],
)
def test_damaged_members_leave_a_majority_and_a_source(digests: str, voters: int, leaving: list[int]) -> None:
    found = compared(digests, voters)
    assert [member for member in found.damaged if may_leave(member, found)] == leaving


@pytest.mark.parametrize(("own", "differs"), [(b"a", False), (b"b", True)])
@pytest.mark.loop("virtual")
async def test_a_silent_member_does_not_delay_the_verdict_of_a_majority(
    own: bytes, differs: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def hash_state(member, rpc, request, *, timeout):
        await asyncio.sleep(timeout if member == 2 else 0.1)
        return peer_pb2.StateHash(version=1, digest=b"a")

    failures: list[Exception] = []
    checker = ConsistencyChecker(
        Mock(id=1, conf_state=ConfState(voters=(1, 2, 3, 4, 5))),
        Mock(),
        Mock(at=lambda index: asyncio.sleep(0, StateHash(index, 1, own)), check=lambda: asyncio.sleep(0, 7)),
        is_damaged=bool,
        wait_for_leader=lambda: asyncio.sleep(0),
        peers=Mock(call=hash_state),
        propose=Mock(),
        fail=failures.append,
    )
    caplog.set_level("INFO")
    async with asyncio.timeout(1):
        await checker.run(at_start=True, interval_seconds=0)
    assert bool(failures) == differs
    assert ("a majority agrees" in caplog.text) != differs


def founded(*members: tuple[int, list[str]], introduced: bool = False) -> Store:
    store = Store(Backend())
    initial_members = [rpc_pb2.Member(ID=member, peerURLs=urls) for member, urls in members]
    Membership(store).bootstrap(initial_members, [*initial_members, rpc_pb2.Member(ID=9)] if introduced else ())
    return store


def digest(store: Store) -> bytes:
    return hash_state(store.view(), 0).digest


def test_the_order_of_the_initial_cluster_and_the_time_of_a_join_make_no_difference() -> None:
    first = digest(founded((1, ["http://a", "http://b"]), (2, ["http://c"])))
    assert digest(founded((2, ["http://c"]), (1, ["http://b", "http://a"]))) == first
    assert digest(founded((1, ["http://a", "http://b"]), (2, ["http://c"]), introduced=True)) == first
    assert digest(founded((1, ["http://a", "http://b"]), (2, ["http://d"]))) != first


@pytest.mark.parametrize("table", [META, LEASES, AUTH])
def test_every_table_is_compared(table: bytes) -> None:
    store = founded((1, ["http://a"]))
    before = digest(store)
    store.backend.put(table, b"key", b"value")
    assert digest(store) != before
