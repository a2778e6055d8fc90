"""A process with workers, which appends what they do to a journal. SIGTERM stops it in an orderly way."""

import asyncio
import contextlib
import logging
import os
import random
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftkv.client import AsyncClient, Client
from tests.integration.client.programs import WAIT_SECONDS

PREFIX = "jobs/"
TTL = 2


def note(journal: str, *words: object) -> None:
    """Append a line in one write, so that the lines of all processes have one order."""
    with Path(journal).open("a") as file:
        file.write(" ".join(map(str, (os.getpid(), *words))) + "\n")


def sources(client: Any, slot: int) -> dict[str, Any]:
    """Return a queue that all processes share, and a queue and a schedule that only the one in this slot serves."""
    keys, retries = client.namespace(PREFIX), {"max_attempts": None, "backoff": 0.1, "max_backoff": 0.1}
    return {
        "shared": keys.queue("shared", **retries),
        f"queue{slot}": keys.queue(f"queue{slot}", **retries),
        f"schedule{slot}": keys.schedule(f"schedule{slot}", every=1, **retries),
    }


@contextlib.contextmanager
def _working(journal: str, source: str, job: Any) -> Iterator[float]:
    """Record an attempt, and yield the seconds that it takes. The value of a job is its due time."""
    due = job.due.timestamp() if hasattr(job, "due") else float(job.value)
    note(journal, "begin", source, job.id, job.token, time.time() - due)
    yield random.uniform(0.3, 0.9)
    note(journal, "finish", source, job.id, job.token)


def serve(endpoints: str, journal: str, slot: int) -> None:
    """Run blocking workers, and leave their stop to the exit of the interpreter."""

    def work(name: str, job: Any) -> None:
        with _working(journal, name, job) as seconds:
            time.sleep(seconds)
        if random.random() < 0.5:
            sys.exit(0)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    for name, source in sources(Client(endpoints, timeout=WAIT_SECONDS), slot).items():
        source.start(lambda job, name=name: work(name, job), ttl=TTL)
    note(journal, "ready")
    while True:
        time.sleep(WAIT_SECONDS)


async def serve_async(endpoints: str, journal: str, slot: int) -> None:
    """Run async workers, and leave their stop to the client's block."""

    async def work(name: str, job: Any) -> None:
        with _working(journal, name, job) as seconds:
            await asyncio.sleep(seconds)

    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    async with AsyncClient(endpoints, timeout=WAIT_SECONDS) as client:
        for name, source in sources(client, slot).items():
            await source.start(lambda job, name=name: work(name, job), ttl=TTL)
        note(journal, "ready")
        await stopped.wait()


def main(endpoints: str, journal: str, slot: int) -> None:
    """Serve with asyncio in odd slots, and with threads in even ones."""
    logging.basicConfig(filename=f"{journal}.log", format="%(process)d %(message)s")
    if slot % 2:
        asyncio.run(serve_async(endpoints, journal, slot))
    else:
        serve(endpoints, journal, slot)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
