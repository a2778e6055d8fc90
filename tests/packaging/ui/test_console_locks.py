"""The page of leases and locks, with raftkv and with etcd."""

import re
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import Page, expect

from raftkv.client import Client, Put, codecs, rpcs
from raftkv.pb.v3lock_pb2 import LockRequest, LockResponse
from raftkv.testing import until
from tests.packaging.ui.browser import check_usable, named
from tests.support.programs.servers import SLOW_KINDS

pytestmark = pytest.mark.parametrize("kind", SLOW_KINDS)
LOCK = rpcs.Rpc("/v3lockpb.Lock/Lock", LockRequest, LockResponse)


@pytest.fixture(autouse=True)
def no_leases_left(client: Client) -> Iterator[None]:
    yield
    with ThreadPoolExecutor(32) as pool:
        list(
            pool.map(
                lambda lease: client.call(rpcs.LEASE_REVOKE, rpcs.LEASE_REVOKE.request(ID=lease)), client.lease_ids()
            )
        )


def grant(client: Client, lease: int) -> int:
    return client.call(rpcs.LEASE_GRANT, rpcs.LEASE_GRANT.request(ID=lease, TTL=900)).ID


def expect_locks(page: Page, *rows: tuple[str, str, str]) -> None:
    """Each row has the name, the holder and the waiters."""
    cells = named(page, "region", "Locks and elections").locator("td:not(.number)")
    expect(cells).to_have_text([cell for row in rows for cell in row])


def test_the_waiters_are_those_that_the_server_makes_wait(page: Page, client: Client, url: str) -> None:
    def lock(name: str, lease: int):
        request = LockRequest(name=name.encode(), lease=grant(client, lease))
        call = pool.submit(client.call, LOCK, request, timeout=600)
        until(lambda: client.get(f"{name}/{lease:x}"), "the caller has joined the queue")
        return call

    one, two, three = (f"{lease:016x}" for lease in (0xA1, 0xA2, 0xA3))
    client.put("/not a lock/a1", "", lease=grant(client, 0xB1))
    with ThreadPoolExecutor() as pool:
        try:
            outer, inner = lock("/locks/db", 0xA1), lock("/locks/db/orders", 0xA2)
            page.goto(url + "#leases")
            expect_locks(page, ("/locks/db", one, ""), ("/locks/db/orders", two, ""))
            late = lock("/locks/db", 0xA3)
            expect_locks(page, ("/locks/db", one, three), ("/locks/db/orders", two, ""))
            client.delete(outer.result().key)
            blocked = "Nobody: it is blocked by the older key /locks/db/orders/a2"
            expect_locks(page, ("/locks/db", blocked, three), ("/locks/db/orders", two, ""))
            assert not late.done()
            client.delete(inner.result().key)
            late.result()
            expect_locks(page, ("/locks/db", three, ""))
        finally:
            client.delete(prefix="/locks/")
    expect(page.get_by_text("No lock is held.")).to_be_visible()


def test_locks_and_elections_of_the_client_show_their_owners(page: Page, client: Client, url: str) -> None:
    with (
        client.lock("jobs/nightly", ttl=600, owner="büro\u202e") as held,
        client.namespace("app/", codec=codecs.TEXT).election("leader", ttl=600).campaign("node-1"),
    ):
        client.put("jobs/nightly/1", "", lease=grant(client, 1))
        page.goto(url + "#leases")
        expect_locks(page, ("app/leader", "node-1", ""), ("jobs/nightly", r"büro\xe2\x80\xae", "0000000000000001"))
        expect(named(page, "cell", f"{held.token:,}")).to_be_visible()
        expect(page.get_by_role("row", name=re.compile(r"^0{15}1 \d+ of 900 s jobs.nightly.1 \d\d:"))).to_be_visible()
        check_usable(page)


def test_all_locks_are_shown_among_many_leases_and_no_lease_is_polled(page: Page, client: Client, url: str) -> None:
    def lease_reads() -> float:
        with urllib.request.urlopen(f"http://{client.endpoints[0]}/metrics", timeout=60) as response:
            counts = re.findall(
                r'^grpc_server_started_total\{.*"LeaseTimeToLive".*\} (\S+)', response.read().decode(), re.MULTILINE
            )
        return sum(map(float, counts))

    with ThreadPoolExecutor(32) as pool:
        leases = list(pool.map(lambda lease: grant(client, lease), range(1, 656)))
    locks = leases[4::5]
    for part in (locks[:100], locks[100:]):
        client.txn(then=[Put(f"lock{lease:03}/{lease:x}", f"owner {lease}", lease=lease) for lease in part])
    before = lease_reads()
    page.goto(url + "#leases")
    expect_locks(page, *((f"lock{lease:03}", f"owner {lease}", "") for lease in locks))
    expect(page.get_by_text("655 leases")).to_be_visible()
    grant(client, 1000)
    expect(page.get_by_text("656 leases")).to_be_visible()
    assert lease_reads() - before == 50
