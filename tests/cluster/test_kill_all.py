"""All members are killed under large writes. Any two of them serve again, and have every acknowledged write."""

import contextlib
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError
from raftkv.system import SIGKILL
from raftkv.testing import until
from tests.support.processes import Cluster

CLIENTS = 8
VALUE_BYTES = 500_000
FLAGS = ("--snapshot-count", "50", "--snapshot-catchup-entries", "20")
"""A short log keeps the starts fast."""
Write = tuple[str, int, int]
"""The key, the number of the value, and the revision."""


def value(number: int) -> bytes:
    return f"{number:09d} ".encode() * (VALUE_BYTES // 10)


def write_and_kill(cluster: Cluster, rng: random.Random) -> list[Write]:
    """Kill all members at once while all clients write. Return the acknowledged writes."""
    acknowledged: list[Write] = []
    numbers = itertools.count(rng.randrange(10**8))

    def write(client: Client, key: str) -> None:
        while not killed:
            with contextlib.suppress(ClientError):
                acknowledged.append((key, number := next(numbers), client.put(key, value(number))))

    killed = False
    with ThreadPoolExecutor(CLIENTS) as pool, contextlib.ExitStack() as clients:
        members = itertools.islice(itertools.cycle(cluster.members), CLIENTS)
        writers = [
            pool.submit(write, clients.enter_context(member.client()), f"key{number}")
            for number, member in enumerate(members)
        ]
        try:
            until(lambda: len(acknowledged) >= CLIENTS, "the clients are writing")
            time.sleep(rng.random() * 0.1)
            for member in cluster.members:
                member.signal(SIGKILL)
        finally:
            killed = True
    for writer in writers:
        writer.result()
    for member in cluster.members:
        assert member.wait() == -SIGKILL
    return acknowledged


@pytest.mark.parametrize("rounds", [2, pytest.param(200, marks=(pytest.mark.soak, pytest.mark.timeout(7200)))])
def test_any_two_of_three_killed_members_serve(tmp_path: Path, rounds: int) -> None:
    rng = random.Random(rounds)
    with Cluster(tmp_path, 3, *FLAGS) as cluster:
        cluster.start()
        for _ in range(rounds):
            acknowledged = write_and_kill(cluster, rng)
            *two, third = rng.sample(cluster.members, 3)
            for member in two:
                member.start()
            for member in two:
                member.wait_ready()
            with cluster.client() as client:
                revision = until(lambda: client.put("alive", "yes"), "two members accept a write")
                third.start()
                for key, number, at in acknowledged:
                    found = client.get(key, revision=at)
                    assert found is not None
                    intact = found.value == value(number)
                    assert intact, f"{key} at revision {at} begins with {found.value[:10]!r} instead of {number}"
                client.admin.compact(revision)
            third.wait_ready()
            assert not any("is recovering" in member.log() for member in cluster.members)
        cut = sum(member.log().count("which was never acknowledged") for member in cluster.members)
        print(f"{cut} writes were cut short in {rounds} rounds")
