"""A program that uses the types of the client, on the cluster in the environment. It prints `OK`.

mypy checks it as well. It reports an `assert_type` that does not hold, and a `type: ignore` on a line that it accepts.
"""

import asyncio
import dataclasses
import json
from collections.abc import Callable
from typing import assert_type

from raftkv.client import (
    AsyncClient,
    Client,
    Codec,
    Delete,
    Get,
    GetRange,
    Item,
    Key,
    Namespace,
    Operation,
    Put,
    Range,
    Transaction,
    Txn,
    TxnResult,
    codecs,
)

TIMEOUT_SECONDS = 60


@dataclasses.dataclass
class Task:
    name: str


TASK = Codec[Task](lambda task: json.dumps(vars(task)).encode(), lambda stored: Task(**json.loads(stored)))


def use_blocking(client: Client) -> None:
    tasks: Namespace[Task] = client.namespace("typed/tasks/", codec=TASK)
    counts = client.namespace("typed/counts/", codec=codecs.INTEGER)
    client.put("typed/text", "str is accepted for bytes")
    client.namespace("typed/").txn(when=[Key("a").value != "x"], then=[Put("a", "text"), Put("b", b"bytes")])

    own, other, every, delete = Get("a"), Get(counts.key("a")), GetRange(counts.key(prefix="")), Delete("old")
    writes: list[Operation[Task]] = [Put[Task]("a", Task("a")), Put(counts.key("a"), 1), delete]
    result = tasks.txn(when=[Key("a").missing, counts.key("a").missing], then=[*writes, Txn(then=[own, other, every])])
    assert_type(result, TxnResult[Task])
    assert_type(result.results, list[object])
    assert_type(result[own], Item[Task] | None)
    assert assert_type(result[other], Item[int] | None) == Item[int]("a", 1, result.revision, result.revision, 1, 0)
    assert len(assert_type(result[every], Range[int])) == 1
    assert assert_type(result[delete], int) == 0
    assert [assert_type(item.value, Task) for item in tasks.range(prefix="")] == [Task("a")]
    assert tasks.txn(when=[Key("a").value == Task("a"), counts.key("a").value == 1])

    def count(transaction: Transaction[Task]) -> int:
        assert_type(transaction.get("a"), Task | None)
        transaction.put(client.key("typed/text"), "counted")
        return assert_type(transaction.get(counts.key("a")), int | None) or 0

    assert assert_type(tasks.stm(count), int) == 1

    with tasks.election("e", ttl=300).campaign(Task("b")) as term:
        leader = tasks.election("e").leader()
        assert leader is not None
        tasks.txn(then=[Put("b", assert_type(leader.value, Task)), Put(counts.key("b"), 2)], fence=term)


async def use_asyncio() -> None:
    async with AsyncClient(timeout=TIMEOUT_SECONDS) as client:
        tasks, read = client.namespace("typed/tasks/", codec=TASK), Get("b")
        assert assert_type((await tasks.txn(then=[read]))[read], Item[Task] | None)
        async with tasks.election("e", ttl=300).campaign(Task("leader")), tasks.mirror() as mirror:
            assert (assert_type(mirror["b"], Task), len(mirror)) == (Task("b"), 2)


def mistakes(client: Client) -> list[Callable[[], object]]:
    """Return calls with a value of the wrong type. Each one also fails when it runs."""
    tasks, counts = client.namespace(codec=TASK), client.namespace(codec=codecs.INTEGER)
    return [
        lambda: tasks.put("a", "text"),  # type: ignore[arg-type]
        lambda: counts.put("a", "1"),  # type: ignore[arg-type]
        lambda: client.put("a", 5),  # type: ignore[arg-type]
        lambda: counts.create("a", "1"),  # type: ignore[arg-type]
        lambda: counts.compare_and_swap("a", "1", 2),  # type: ignore[arg-type]
        lambda: counts.register("a", "1"),  # type: ignore[arg-type]
        lambda: counts.election("a").campaign("1"),  # type: ignore[arg-type]
        lambda: client.txn(then=[Put("a", 5)]),  # type: ignore[arg-type]
        lambda: tasks.txn(then=[Txn(then=[Put("a", "text")])]),  # type: ignore[arg-type]
        lambda: tasks.txn(then=[Put(counts.key("a"), Task("a"))]),  # type: ignore[misc]
        lambda: counts.txn(when=[Key("a").value == "1"]),  # type: ignore[list-item]
        lambda: tasks.txn(when=[counts.key("a").value == "1"]),  # type: ignore[list-item]
        lambda: tasks.stm(lambda transaction: transaction.put(counts.key("a"), "1")),  # type: ignore[arg-type]
    ]


def main() -> None:
    with Client(timeout=TIMEOUT_SECONDS) as client:
        use_blocking(client)
        for number, mistake in enumerate(mistakes(client)):
            try:
                mistake()
            except TypeError:
                continue
            raise AssertionError(f"mistake {number} was accepted")
    asyncio.run(use_asyncio())
    print("OK")


if __name__ == "__main__":
    main()
