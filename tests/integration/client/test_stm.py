"""Software transactional memory."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import errors
from raftkv.client import AsyncClient, AsyncTransaction, Client, Namespace, OutcomeUnknown, Transaction, codecs
from raftkv.client._async.connections import AsyncConnections
from raftkv.pb import rpc_pb2
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.faults.faulty import close, faulty
from tests.support.programs.processes import CALL_SECONDS

ACCOUNTS = 4
START = 100


@ALSO_ON_ETCD
def test_reads_are_repeatable_and_include_own_writes(keys: Namespace[bytes]) -> None:
    runs: list[list[bytes | None]] = []
    keys.put("a", "1")
    keys.put("b", "1")

    def body(stm: Transaction[bytes]) -> list[bytes | None]:
        first = stm.get("a")
        if not runs:
            keys.put("b", "2")
        runs.append([first, stm.get("b"), stm.get("none")])
        stm.put("b", "own")
        stm.delete("a")
        return [stm.get("b"), stm.get("a")]

    assert keys.stm(body) == [b"own", None]
    # The first run read the old value of b, so it must not commit.
    assert runs == [[b"1", b"1", None], [b"1", b"2", None]]
    assert [(item.key, item.value) for item in keys.scan()] == [("b", b"own")]


def test_a_key_that_was_missing_conflicts_once_it_exists(keys: Namespace[bytes]) -> None:
    def body(stm: Transaction[bytes]) -> None:
        stm.put("copy", stm.get("k") or "missing")
        keys.create("k", "created")

    keys.stm(body)
    assert keys.get("copy").value == b"created"


def test_a_read_only_transaction_reads_at_one_revision(keys: Namespace[bytes]) -> None:
    keys.put("a", "old")
    keys.put("b", "old")

    def body(stm: Transaction[bytes]) -> tuple[bytes | None, bytes | None]:
        first = stm.get("a")
        keys.put("a", "new")
        keys.put("b", "new")
        return first, stm.get("b")

    assert keys.stm(body) == (b"old", b"old")


async def test_concurrent_reads_have_one_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    """The keys change between the reads, so that each read at the newest revision would return another one."""
    revisions: list[int] = []

    async def call(_: object, rpc: object, request: rpc_pb2.RangeRequest, *more: object) -> rpc_pb2.RangeResponse:
        revisions.append(request.revision)
        response = rpc_pb2.RangeResponse(header={"revision": 10 + len(revisions)})
        response.kvs.add(key=request.key, value=b"%d" % (request.revision or response.header.revision))
        await asyncio.sleep(0)
        return response

    monkeypatch.setattr(AsyncConnections, "call", call)
    async with AsyncClient("unused:1") as client:
        assert await client.stm(lambda stm: asyncio.gather(stm.get("a"), stm.get("b"), stm.get("c"))) == [b"11"] * 3


def test_a_transaction_starts_again_if_its_revision_is_compacted(client: Client, keys: Namespace[bytes]) -> None:
    runs = 0

    def body(stm: Transaction[bytes]) -> bytes | None:
        nonlocal runs
        runs += 1
        stm.get("a")
        if runs == 1:
            client.admin.compact(keys.put("b", "2"))
        return stm.get("b")

    assert (keys.stm(body), runs) == (b"2", 2)


def test_another_read_of_a_compacted_revision_is_an_error(client: Client, keys: Namespace[bytes]) -> None:
    old = keys.put("k", "1")
    client.admin.compact(keys.put("k", "2"))
    with pytest.raises(errors.Compacted):
        keys.stm(lambda _: keys.get("k", revision=old), timeout=0)


def test_an_exception_writes_nothing(keys: Namespace[bytes]) -> None:
    def body(stm: Transaction[bytes]) -> None:
        stm.put("never", "x")
        raise LookupError

    with pytest.raises(LookupError):
        keys.stm(body)
    assert keys.get("never") is None


def test_a_transaction_gives_up_at_its_timeout(keys: Namespace[bytes]) -> None:
    def body(stm: Transaction[bytes]) -> None:
        stm.put("k", stm.get("k") or "own")
        keys.put("k", "other")

    with pytest.raises(TimeoutError, match="without a conflict within 0 s"):
        keys.stm(body, timeout=0)


def test_writes_that_would_be_lost_raise(connect: Callable[..., Client]) -> None:
    async def not_run(stm: Transaction[bytes]) -> None:
        stm.put("k", "v")

    client = connect("unused:1")
    with pytest.raises(TypeError, match="returned a coroutine"):
        client.stm(not_run)
    kept: list[Transaction[bytes]] = []
    client.stm(kept.append)
    with pytest.raises(RuntimeError, match="the transaction has ended"):
        kept[0].put("k", "v")


async def test_transfers_keep_the_sum(live: str, prefix: str) -> None:
    async def transfer(stm: AsyncTransaction[int], source: int, target: int) -> None:
        have, got = await asyncio.gather(stm.get(str(source)), stm.get(str(target)))
        stm.put(str(source), have - 1)
        stm.put(str(target), got + 1)

    async def total(stm: AsyncTransaction[int]) -> int:
        return sum([await stm.get(str(number)) for number in range(ACCOUNTS)])

    async def work(number: int) -> None:
        for step in range(15):
            source, target = (number + step) % ACCOUNTS, (number + step * step + 1) % ACCOUNTS
            if source != target:
                await accounts.stm(lambda stm, s=source, t=target: transfer(stm, s, t))

    async with AsyncClient(live, timeout=CALL_SECONDS) as client:
        accounts = client.namespace(prefix, codec=codecs.INTEGER)
        for number in range(ACCOUNTS):
            await accounts.put(str(number), START)
        workers = asyncio.gather(*map(work, range(6)))
        while not workers.done():
            assert await accounts.stm(total) == ACCOUNTS * START
        await workers
        assert await accounts.stm(total) == ACCOUNTS * START


def test_concurrent_increments_are_not_lost(keys: Namespace[bytes]) -> None:
    def increment(stm: Transaction[int]) -> None:
        stm.put("k", (stm.get("k") or 0) + 1)

    counters = keys.namespace(codec=codecs.INTEGER)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(counters.stm, [increment] * 40))
    assert counters.get("k").value == 40


def test_a_commit_with_an_unknown_outcome_is_not_repeated(connect: Callable[..., Client]) -> None:
    """A transaction was executed twice (etcd #14890)."""
    with faulty(close) as server:
        with pytest.raises(OutcomeUnknown):
            connect(server.endpoint).stm(lambda stm: stm.put("k", "v"))
        assert len(server.requests) == 1
