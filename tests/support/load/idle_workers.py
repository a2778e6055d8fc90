"""Count the requests that a job costs in a queue with idle workers."""

import asyncio
from collections import Counter

from raftkv.client import AsyncClient
from tests.support.faults.interceptor import Interceptor
from tests.support.programs.processes import CALL_SECONDS

MAX_REQUESTS = 15
"""The target for one job, from its put until its worker is idle again."""
TTL = 3600
"""Seconds; so long that no renewal is counted. Renewals depend on time, not on jobs."""


async def requests_per_job(endpoint: str, name: str, workers: int, jobs: int) -> dict[str, float]:
    """Return the mean number of requests by method, with stream messages. The workers are tasks of one client."""
    with Interceptor(endpoint) as proxy:
        async with (
            AsyncClient(endpoint, timeout=CALL_SECONDS) as observer,
            AsyncClient(proxy.endpoint, timeout=CALL_SECONDS) as client,
            observer.watch(prefix=f"{name}.raftkv-queue/idle/") as line,
            asyncio.TaskGroup() as group,
        ):
            queue, tasks = client.queue(name), []

            async def work() -> None:
                while True:
                    await (await queue.claim(ttl=TTL)).complete()

            async def one_has_joined() -> None:
                while (await line.next(CALL_SECONDS)).deleted:
                    pass

            for _ in range(workers):
                tasks.append(group.create_task(work()))
                await one_has_joined()
            before = Counter(proxy.messages)
            for _ in range(jobs):
                await queue.put("job")
                await one_has_joined()
            sent = proxy.messages - before
            for task in tasks:
                task.cancel()
    return {method: count / jobs for method, count in sorted(sent.items())}
