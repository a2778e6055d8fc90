"""Both clients behind nginx, which allows 128 streams and 1,000 requests on a connection.

Guarantees: safe-client.
"""

import asyncio
import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import AsyncClient, Client, Lease, Put, Refused
from raftkv.testing import until
from tests.integration.client.streams import both_clients, gauge, values
from tests.support.programs.nginx import Nginx, nginx, required
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import SLOW_KINDS

pytestmark = [required, pytest.mark.parametrize("kind", SLOW_KINDS, indirect=True)]
COUNT = 1000


@pytest.fixture
def proxy(live: str, tmp_path: Path) -> Iterator[Nginx]:
    with nginx(tmp_path, live) as running:
        yield running


def expiry(lease: Lease) -> float:
    return time.monotonic() + lease.remaining


@pytest.mark.parametrize("connect", ["sync"], indirect=True)
def test_a_thousand_watches_and_leases_work_on_one_connection(
    connect: Callable[..., Client], proxy: Nginx, live: str, prefix: str
) -> None:
    client = connect(proxy.endpoint)
    keys = client.namespace(prefix)
    with ThreadPoolExecutor(8) as threads:
        # The grants use up the first connection. Each lease is due for a renewal after a third of its TTL.
        leases = list(threads.map(lambda _: keys.lease(30), range(COUNT)))
        expiries = [expiry(lease.__enter__()) for lease in leases]
        watches = list(threads.map(lambda number: keys.watch(str(number)), range(COUNT)))
    assert (gauge(live, "watch_stream"), gauge(live, "watcher")) == (1, COUNT)
    until(
        lambda: all(expiry(lease) > first + 5 for lease, first in zip(leases, expiries, strict=True)),
        "all leases are renewed",
        pause=0.2,
    )
    for first in range(0, COUNT, 100):
        keys.txn(then=[Put(str(number), str(number), lease=leases[number].id) for number in range(first, first + 100)])
    assert [values(watch, 1) for watch in watches] == [[b"%d" % number] for number in range(COUNT)]
    with keys.lock("job") as held:
        keys.put("k", "v", fence=held)
    assert not any(lease.lost for lease in leases)
    client.close()
    until(lambda: proxy.connections("Watch") and proxy.connections("LeaseKeepAlive"), "the streams have ended")
    assert proxy.connections("Watch") == proxy.connections("LeaseKeepAlive")[-1:] == proxy.connections("Txn")[:1]


def test_streams_and_writes_go_on_when_nginx_recycles_the_connection(
    connect: Callable[..., Client], proxy: Nginx, prefix: str
) -> None:
    keys = connect(proxy.endpoint).namespace(prefix)
    with keys.lease(9) as lease, keys.watch("k") as watch, ThreadPoolExecutor(20) as threads:
        revisions = sorted(threads.map(lambda _: keys.put("k", "", lease=lease), range(COUNT + 200)))
        assert [watch.next(CALL_SECONDS).revision for _ in revisions] == revisions
        item = keys.get("k")
        assert item is not None
        assert item.version == len(revisions)
        # This watcher is created on the stream of the first connection.
        with keys.watch("later") as later:
            keys.put("later", "v")
            assert values(later, 1) == [b"v"]
        lease.check()
    assert len(set(proxy.connections("Put"))) >= 2


async def test_more_tasks_than_streams_hold_leases_and_wait_for_a_lock(proxy: Nginx, prefix: str) -> None:
    async def hold() -> int:
        async with keys.lease(60), keys.lock("job", ttl=60) as held:
            return held.token

    async with AsyncClient(proxy.endpoint, timeout=CALL_SECONDS) as client:
        keys = client.namespace(prefix)
        assert len(set(await asyncio.gather(*(hold() for _ in range(140))))) == 140


def test_streams_survive_limits_of_size_and_idle_time(live: str, tmp_path: Path, prefix: str) -> None:
    """These are the limits that long streams meet by default after 1 MB of requests, or after 60 s of silence."""
    limits = "client_max_body_size 1k; client_body_timeout 2s; grpc_read_timeout 2s;"
    with contextlib.ExitStack() as stack:
        # A client changes its connection after each failure, so only a proxy of its own tells its streams apart.
        directories = [Path(tempfile.mkdtemp(dir=tmp_path)) for _ in range(4)]
        proxies = [stack.enter_context(nginx(directory, live, limits)) for directory in directories]
        four = [stack.enter_context(both_clients(one.endpoint))[number % 2] for number, one in enumerate(proxies)]
        clients, quiet = four[:2], four[2:]
        spaces = [client.namespace(prefix) for client in clients]
        watches = [keys.watch("k") for keys in spaces]
        # One round of renewals is larger than the limit. With a single lease, the stream is idle for too long instead.
        leases = [keys.lease(9).__enter__() for keys in (*quiet, *spaces * 100)]
        for keys in spaces:
            with pytest.raises(Refused):
                keys.watch("x" * 2000)
            for number in range(30):
                keys.watch(str(number)).close()
        assert not leases[-1].wait_lost(10)
        assert not any(lease.lost for lease in leases)
        spaces[0].put("k", "v")
        assert [values(watch, 1) for watch in watches] == [[b"v"], [b"v"]]
        assert all("too large" in proxy.errors() for proxy in proxies[:2])
        assert all(len(proxy.connections("LeaseKeepAlive")) > 1 for proxy in proxies), "nginx has ended their streams"
