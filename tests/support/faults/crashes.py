"""Crashes a whole cluster of real members while its clients write, and checks the acknowledged writes afterwards."""

import contextlib
import itertools
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from raftkv.client import Client, ClientError
from raftkv.store.wal import extent
from raftkv.system.disk import OsDisk
from raftkv.system.signals import SIGKILL
from raftkv.testing import MemberProcess, until
from tests.support.programs.processes import Cluster

CLIENTS = 8
SHORT_LOG = ("--snapshot-count", "50", "--snapshot-catchup-entries", "20")
"""Flags that keep the starts fast."""


class Write(NamedTuple):
    """An acknowledged put."""

    key: str
    value: bytes
    revision: int


def crash_under_load(
    cluster: Cluster, value_bytes: int, rng: random.Random, before_kill: Callable[[], None] = lambda: None
) -> list[Write]:
    """Kill all members at once while clients write without a pause. Return the writes acknowledged before that."""
    acknowledged: list[Write] = []
    numbers = itertools.count(rng.randrange(10**8))
    killed = False

    def write(client: Client, key: str) -> None:
        while not killed:
            value = f"{next(numbers):09d} ".encode() * (value_bytes // 10)
            with contextlib.suppress(ClientError):
                acknowledged.append(Write(key, value, client.put(key, value)))

    with ThreadPoolExecutor(CLIENTS) as pool, contextlib.ExitStack() as clients:
        members = itertools.islice(itertools.cycle(cluster.members), CLIENTS)
        writers = [
            pool.submit(write, clients.enter_context(member.client()), f"key{number}")
            for number, member in enumerate(members)
        ]
        try:
            until(lambda: len(acknowledged) >= CLIENTS, "the clients are writing")
            time.sleep(rng.random() * 0.1)
            before_kill()
            for member in cluster.members:
                member.signal(SIGKILL)
        finally:
            killed = True
    for writer in writers:
        writer.result()
    for member in cluster.members:
        member.wait()
    return acknowledged


def check_and_compact(cluster: Cluster, acknowledged: list[Write]) -> None:
    """Check that the running members accept a write and hold the earlier ones. Then compact the history."""
    with cluster.client() as client:
        revision = until(lambda: client.put("alive", "yes"), "the cluster accepts a write")
        for write in acknowledged:
            found = client.get(write.key, revision=write.revision)
            intact = found is not None and found.value == write.value
            assert intact, f"the write of {write.key} at revision {write.revision} is lost"
        client.admin.compact(revision)


def reboot(member: MemberProcess) -> None:
    """Make the log of a stopped member look as if the kernel had booted since it was written."""
    directory = member.data / "member/wal"
    known = extent.read(OsDisk(), str(directory))
    assert known is not None
    (directory / extent.NAME).write_bytes(extent.encode(known._replace(boot_id=b"an earlier boot.")))
