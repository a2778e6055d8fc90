"""Environment of a replica that do nothing, for tests that need only some of them."""

import asyncio
import random
from typing import Any

from raftkv.load.scheduler import Scheduler
from raftkv.replica.environment import Environment
from raftkv.transport.peer.client import PeerClient
from tests.support.budgets import unlimited_budget

THREADS = ("wal_thread", "flush_thread", "background_thread", "reclaim_thread", "read_threads", "auth_threads")


async def _never_answer(*_: Any, **__: Any) -> bytes:
    return await asyncio.Future[bytes]()


def make_environment(rng: random.Random, **given: Any) -> Environment:
    """Return environment that lose messages and never run any work, except for those given."""
    return Environment(
        **{
            "send": lambda messages: None,
            "peers": PeerClient(_never_answer, url=str),
            "send_snapshot": lambda *_: asyncio.Future(),
            **dict.fromkeys(THREADS, lambda work, done: None),
            "rng": rng,
            "clock": asyncio.get_running_loop().time,
            "memory": unlimited_budget(),
            "scheduler": Scheduler(),
            **given,
        }
    )
