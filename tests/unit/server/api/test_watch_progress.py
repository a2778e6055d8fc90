"""The timers of periodic progress notifications."""

import asyncio
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from raftkv.server.api.watch_progress import SLOTS, ProgressTimers


class Stream:
    """Records when its notifications are due."""

    def __init__(self) -> None:
        self.times = [asyncio.get_running_loop().time()]

    def periodic_progress(self) -> None:
        self.times.append(asyncio.get_running_loop().time())


@pytest.mark.loop("virtual")
async def test_streams_keep_their_interval_and_share_timers(tmp_path: Path) -> None:
    timers = ProgressTimers(5.0)
    streams: list[Any] = []
    for _ in range(500):
        streams.append(Stream())
        timers.add(streams[-1])
        timers.add(streams[-1])
        await asyncio.sleep(0.007)
    closed, streams = streams[:100], streams[100:]
    for stream in closed:
        timers.remove(stream)
    await asyncio.sleep(17)
    assert all(len(stream.times) == 1 for stream in closed)
    assert all(len(stream.times) >= 4 for stream in streams)
    assert all(4.999 < later - earlier < 5.501 for stream in streams for earlier, later in pairwise(stream.times))
    assert len({time for stream in streams for time in stream.times[1:]}) <= 4 * SLOTS
