"""Elections and transactions on three members while the leader is killed: observers see every leader, and no money is
lost."""

import asyncio
import contextlib
import random
from collections.abc import Iterator

import pytest

from raftkv.client import AsyncClient, AsyncTransaction, ClientError, OutcomeUnknown
from tests.support.programs.processes import Cluster, cluster

TIMEOUT_SECONDS = 300.0
END = b"end"
ACCOUNTS = 4
START = 100


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("coordination"), 3) as running:
        yield running


def endpoints(three: Cluster, first: int) -> list[str]:
    """Return all endpoints, starting with the one at index `first`."""
    own = [member.endpoint for member in three.members]
    return [*own[first % 3 :], *own[: first % 3]]


async def kill_the_leader(three: Cluster, killed: asyncio.Event) -> None:
    leader = await asyncio.to_thread(three.leader)
    leader.kill()
    leader.start()
    killed.set()
    # The next test may kill a leader only after this member has returned.
    await asyncio.to_thread(three.wait_ready, leader)


async def lead(three: Cluster, number: int, killed: asyncio.Event, elected: list[tuple[int, bytes]]) -> None:
    """Win the election repeatedly, also after the kill, and record each token and value."""
    async with AsyncClient(endpoints(three, number), timeout=20.0) as client:
        rounds = 0
        while rounds < 2 or not killed.is_set():
            value = b"%d: %d" % (number, rounds)
            try:
                async with client.election("post", ttl=20).campaign(value) as term:
                    elected.append((term.token, value))
                    await asyncio.sleep(0.05)
                    rounds += 1
            except ClientError:
                # The term was lost, or no member responded.
                await asyncio.sleep(0.1)


async def listen(client: AsyncClient, began: asyncio.Event) -> list[tuple[int, bytes]]:
    """Return the token and value of every observed leader up to the last one."""
    observed: list[tuple[int, bytes]] = []
    async with contextlib.aclosing(client.election("post").observe()) as leaders:
        async for leader in leaders:
            if leader.value == END:
                return observed
            if leader.value == b"begin":
                began.set()
            else:
                observed.append((leader.create_revision, leader.value))
    raise AssertionError("the observer ended early")


async def test_observers_on_every_member_see_every_leader_in_order(three: Cluster) -> None:
    elected: list[tuple[int, bytes]] = []
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        clients = [
            await stack.enter_async_context(AsyncClient(endpoints(three, number), timeout=20.0)) for number in range(3)
        ]
        began = [asyncio.Event() for _ in clients]
        listeners = [group.create_task(listen(client, event)) for client, event in zip(clients, began, strict=True)]
        async with clients[0].election("post", ttl=60).campaign(b"begin"):
            for event in began:
                await event.wait()
        killed = asyncio.Event()
        leaders = [asyncio.create_task(lead(three, number, killed, elected)) for number in range(4)]
        while len(elected) < 4:
            await asyncio.sleep(0.05)
        await kill_the_leader(three, killed)
        await asyncio.gather(*leaders)
        async with clients[0].election("post", ttl=60).campaign(END):
            observed = [await listener for listener in listeners]
    tokens = [token for token, _ in elected]
    assert tokens == sorted(set(tokens))
    for each in observed:
        assert each == observed[0]
        assert each == sorted(set(each))
        # The observers also see leaders that were elected without learning of it.
        assert set(elected) <= set(each)


async def move_money(three: Cluster, number: int, killed: asyncio.Event, moved: list[int]) -> None:
    rng = random.Random(number)
    async with AsyncClient(endpoints(three, number), timeout=20.0) as client:
        left = 10
        while left or not killed.is_set():
            left = max(0, left - 1)
            source, target = rng.sample(range(ACCOUNTS), 2)
            amount = rng.randrange(1, 5)

            async def body(
                stm: AsyncTransaction[bytes], source: int = source, target: int = target, amount: int = amount
            ) -> None:
                source_balance, target_balance = await balance(stm, source), await balance(stm, target)
                stm.put(f"account/{source}", str(source_balance - amount))
                stm.put(f"account/{target}", str(target_balance + amount))

            with contextlib.suppress(ClientError):
                await client.stm(body)
                moved.append(amount)


async def balance(stm: AsyncTransaction[bytes], number: int) -> int:
    value = await stm.get(f"account/{number}")
    assert value is not None
    return int(value)


async def total(stm: AsyncTransaction[bytes]) -> int:
    return sum([await balance(stm, number) for number in range(ACCOUNTS)])


async def test_transfers_preserve_the_total_while_the_leader_is_killed(three: Cluster) -> None:
    moved: list[int] = []
    killed = asyncio.Event()
    async with AsyncClient(three.endpoints, timeout=20.0) as client, asyncio.timeout(TIMEOUT_SECONDS):
        for number in range(ACCOUNTS):
            await client.put(f"account/{number}", str(START))
        workers = [asyncio.create_task(move_money(three, number, killed, moved)) for number in range(5)]
        while len(moved) < 10:
            await asyncio.sleep(0.05)
        await kill_the_leader(three, killed)
        while not all(worker.done() for worker in workers):
            with contextlib.suppress(ClientError):
                assert await client.stm(total) == ACCOUNTS * START
            await asyncio.sleep(0.05)
        await asyncio.gather(*workers)
        assert await client.stm(total) == ACCOUNTS * START
        assert len(moved) >= 30


async def test_a_counter_counts_each_commit_once_while_the_leader_is_killed(three: Cluster) -> None:
    """Only commits with an unknown outcome may be missing, and none is counted twice."""
    known, unknown = 0, 0
    killed = asyncio.Event()

    async def count(stm: AsyncTransaction[bytes]) -> None:
        stm.put("counter", str(int(await stm.get("counter") or 0) + 1))

    async def work(number: int) -> None:
        nonlocal known, unknown
        async with AsyncClient(endpoints(three, number), timeout=20.0) as client:
            left = 10
            while left or not killed.is_set():
                left = max(0, left - 1)
                try:
                    await client.stm(count)
                    known += 1
                except OutcomeUnknown:
                    unknown += 1
                except ClientError:
                    # The commit was rejected, or nothing was written.
                    continue

    async with AsyncClient(three.endpoints, timeout=20.0) as client, asyncio.timeout(TIMEOUT_SECONDS):
        workers = [asyncio.create_task(work(number)) for number in range(4)]
        while known < 10:
            await asyncio.sleep(0.05)
        await kill_the_leader(three, killed)
        await asyncio.gather(*workers)
        kv = await client.get("counter")
        assert kv is not None
        assert known <= int(kv.value) <= known + unknown
