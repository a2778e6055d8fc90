"""Which addresses a member uses, given its member list, its log and what callers announce."""

import pytest

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.membership import Membership, added_voter
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.peer.addresses import AddressBook, Announcement

A, B, C, MOVED = (f"http://{host}:2380" for host in ("a", "b", "c", "moved"))
SECURE = "https://moved:2380"


@pytest.mark.parametrize(
    ("caller", "announced", "urls"),
    [
        pytest.param(2, Announcement((MOVED,), 8), (MOVED,), id="moved"),
        pytest.param(3, Announcement((C,), 8), (C,), id="added"),
        pytest.param(2, Announcement((B,), 8), (), id="at its listed address"),
        pytest.param(2, Announcement((MOVED,), 7), (), id="not newer"),
        pytest.param(2, Announcement((MOVED,), 3), (), id="older"),
    ],
)
def test_only_a_newer_announcement_counts(caller: int, announced: Announcement, urls: tuple[str, ...]) -> None:
    assert AddressBook({1: [A], 2: [B]}, 7).response_urls(caller, announced) == urls


def test_a_copy_at_the_old_address_does_not_hide_a_move() -> None:
    callers = [(2, Announcement((MOVED,), 9)), (2, Announcement((B,), 5)), (1, Announcement((A,), 9))]
    assert AddressBook({1: [A], 2: [B]}).moved(callers) == {2: (MOVED,)}


def test_an_announcement_does_not_switch_tls_off() -> None:
    secure = AddressBook({1: ["https://a:2380"], 2: ["https://b:2380"]})
    assert secure.response_urls(2, Announcement((MOVED,), 8)) == ()
    assert secure.response_urls(2, Announcement((MOVED, SECURE), 8)) == (SECURE,)


def founded(store: Store, *introduced: rpc_pb2.Member) -> Membership:
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1, peerURLs=[A]), rpc_pb2.Member(ID=2, peerURLs=[B])], introduced)
    return membership


def move(member: int) -> log_pb2.ConfChange:
    return log_pb2.ConfChange(update=rpc_pb2.Member(ID=member, peerURLs=[MOVED]))


def test_a_member_announces_its_listed_address_also_after_a_restart() -> None:
    store = Store(Backend())
    founded(store).apply(move(1), 5)
    book = Membership(store).address_book(1, ())
    assert book == AddressBook({1: (MOVED,), 2: (B,)}, 5, Announcement((MOVED,), 5))


def test_an_unapplied_update_adds_an_address() -> None:
    membership = founded(Store(Backend()))
    log = [Entry(1, 9, EntryKind.CONF_CHANGE, move(2).SerializeToString())]
    assert membership.address_book(1, log) == AddressBook({1: (A,), 2: (B, MOVED)}, 0, Announcement((A,), 0))
    assert membership.address_book(2, log).own == Announcement((B, MOVED), 9)


@pytest.mark.parametrize("learner", [False, True])
def test_a_voter_that_an_unapplied_entry_adds_can_be_asked_for_its_vote(learner: bool) -> None:
    data = log_pb2.ConfChange(add=rpc_pb2.Member(ID=3, peerURLs=[C], isLearner=learner)).SerializeToString()
    book = founded(Store(Backend())).address_book(1, [Entry(1, 9, EntryKind.CONF_CHANGE, data)])
    assert (added_voter(data), book.urls.get(3)) == ((0, None) if learner else (3, (C,)))


def test_a_new_member_prefers_the_addresses_it_was_given_to_those_of_the_initial_members() -> None:
    given = rpc_pb2.Member(ID=1, peerURLs=[MOVED]), rpc_pb2.Member(ID=3, peerURLs=[C])
    assert founded(Store(Backend()), *given).address_book(3, ()).urls[1] == (MOVED,)
