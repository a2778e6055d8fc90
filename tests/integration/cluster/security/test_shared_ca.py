"""With one CA for both ports, the peer port tells users from members, and cuts no member off."""

import contextlib
import queue
import select
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.server.member.peer_certificates import NOT_A_MEMBER
from raftkv.store.engine import MANIFEST
from raftkv.testing import until
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.addresses import Announcement
from raftkv.transport.peer.authentication import announcement_metadata
from tests.integration.cluster.store_files import flip_bit, flush, store_of
from tests.support.programs.processes import CALL_SECONDS, wait_log
from tests.support.shared_ca import BOTH, CLIENT_ONLY, WARNING, Site, page, replacing_proxy


@pytest.fixture
def make_site(tmp_path: Path) -> Iterator[Callable[[int], Site]]:
    with contextlib.ExitStack() as stack:
        yield lambda size: Site(tmp_path, stack, size)


def test_users_are_refused_and_members_are_not(make_site):
    """Guarantees: separate-peers."""
    site = make_site(3)
    site.start()
    first = site.members[0]
    users = [
        site.ann,
        site.ca.issue("ann", ["127.0.0.1", "localhost"], file="from-loopback"),
        site.ca.issue("m1", ["127.0.0.3"], file="like-a-member", usages=BOTH),
        site.ca.issue("m0", ["127.0.0.2"], file="like-itself", usages=BOTH),
        site.ca.issue("", (), file="nameless"),
    ]
    assert [site.call(first, pair) for pair in users] == [NOT_A_MEMBER] * len(users)
    closed = {rpc.path for rpc in rpcs.ALL} - {rpcs.VOUCH.path}
    assert {path: site.call(first, site.ann, path) for path in closed} == dict.fromkeys(closed, NOT_A_MEMBER)
    assert page(site.ca, first.peer_url, "/members", site.ann) == (403, f"{NOT_A_MEMBER}\n")
    wait_log(first, "refused the certificate of 'ann' at the peer port")

    # A renewal needs no restart, and after a restart no member knows another's certificate.
    renewed = site.ca.issue("ann", (), file="m2-client", usages=CLIENT_ONLY)
    assert b"value" in site.call(first, renewed)
    assert page(site.ca, first.peer_url, "/members", renewed)[0] == 200
    site.cluster.stop()
    site.cluster.start()
    site.check_serving()
    assert not any(WARNING in member.log() for member in site.members)


def test_enabling_authentication_ends_the_open_stream_of_a_user(make_site):
    """Guarantees: separate-peers."""
    site = make_site(2)
    site.start(locked=False)
    first, batches = site.members[0], queue.SimpleQueue()
    opened = first.log().count("established TCP streaming connection")
    with site.channel(first, site.ann) as channel, first.client() as root:
        open_stream = channel.stream_unary(rpcs.MESSAGES.path).future
        stream = open_stream(iter(batches.get, None), timeout=CALL_SECONDS, metadata=site.claims(first))
        try:
            wait_log(first, "established TCP streaming connection", opened + 1)
            root.auth.enable()
            assert stream.exception().details() == NOT_A_MEMBER
        finally:
            batches.put(None)
    site.check_serving()


def test_a_member_catches_up_although_it_knows_no_current_member(make_site):
    """Guarantees: separate-peers."""
    site = make_site(1)
    site.start()
    (first,) = site.members
    assert site.call(first, site.ann) == NOT_A_MEMBER
    behind = site.add("m1")
    behind.stop()
    new = site.add("m2")
    with first.client() as root:
        until(lambda: root.admin.promote_member(new.id) or True, "m2 is promoted")
        until(lambda: root.admin.move_leader(new.id) or True, "m2 leads")
    with new.client() as root:
        until(lambda: root.admin.remove_member(first.id) or True, "m0 is removed")
    first.wait()
    behind.start()
    with new.client() as root:
        until(lambda: root.admin.promote_member(behind.id) or True, "m1 has caught up")
    site.check_serving()
    wait_log(behind, "no majority of the members answers")


def test_a_client_port_cannot_vouch_for_a_user_while_there_is_no_majority(make_site):
    site = make_site(2)
    site.start()
    first, second = site.members
    second.stop()
    announced = announcement_metadata(Announcement((first.client_url,), 1 << 20))
    assert site.call(first, site.ann, rpcs.MESSAGES.path, announced) == NOT_A_MEMBER


def test_a_member_in_repair_does_not_call_a_plain_url_that_a_user_announces(make_site):
    site = make_site(2)
    site.start()
    damaged = site.members[0]
    claims = site.claims(damaged)
    flush(damaged)
    site.cluster.stop()
    flip_bit(store_of(damaged) / MANIFEST, -1)
    damaged.start()
    wait_log(damaged, "fetching a store from another member")
    with (
        socket.create_server(("127.0.0.1", 0)) as plain,
        socket.create_server(("127.0.0.1", 0)) as verified,
        site.channel(damaged, site.ann) as channel,
    ):
        urls = f"http://127.0.0.1:{plain.getsockname()[1]}", f"https://127.0.0.1:{verified.getsockname()[1]}"
        metadata = *claims, *announcement_metadata(Announcement(urls, 1 << 20))
        call = channel.unary_unary(rpcs.MESSAGES.path).future(b"", CALL_SECONDS, metadata, wait_for_ready=True)
        assert "has no usable data" in call.exception().details()
        # One survey calls all its URLs at once.
        assert select.select([verified], [], [], CALL_SECONDS)[0]
        assert not select.select([plain], [], [], 0.5)[0]


def test_a_member_that_is_removed_while_it_is_down_learns_that(make_site):
    site = make_site(1)
    site.start()
    (first,) = site.members
    removed = site.add("m1")
    removed.stop()
    with first.client() as root:
        root.admin.remove_member(removed.id)
    first.stop()
    first.start()
    removed.start()
    removed.wait()
    wait_log(removed, "removed from")


def test_the_only_member_behind_a_proxy_is_not_cut_off(make_site):
    site = make_site(2)
    proxied = site.members[1]
    with replacing_proxy(site.ca, proxied.peer_url) as url:
        proxied.set_flag("--initial-advertise-peer-urls", url)
        for member in site.members:
            site.introduce(member)
        site.start()
        until(lambda: WARNING in proxied.log() or "refused the certificate" in proxied.log(), "m1 has decided")
        assert f"{WARNING}, because the member at {url!r} is behind a proxy" in proxied.log()
        site.check_serving()
