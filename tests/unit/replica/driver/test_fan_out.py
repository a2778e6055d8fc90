"""Delivery to a large group of watchers is paced, and holds up no entry.

Guarantees: watch-cost.
"""

import asyncio
from pathlib import Path

import pytest

from raftkv.load.policy import (
    EAGER_PROGRESS_BUDGET,
    EAGER_PROGRESS_RATE,
    FAN_OUT_RATE,
    FAN_OUT_SAVED_SECONDS,
    FAN_OUT_TIME_SHARE,
    WATCH_BUDGET,
)
from raftkv.pb import rpc_pb2
from raftkv.store.watch import WatchStream
from raftkv.store.watch.hub import WRITE_COST
from raftkv.store.watch.progress import EAGER_STREAMS
from tests.support.replica.controlled import ALL, Follower, follower, iterations, put
from tests.support.virtual import VirtualLoop

pytestmark = pytest.mark.loop("virtual")

STREAMS = 3000


def prompt_stream(
    member: Follower, write_seconds: float = 0.0, writes: list[bytes] | None = None, **fields: object
) -> WatchStream:
    """Open a stream whose client reads at once. Its data with events is appended to `writes`."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, VirtualLoop)

    def write() -> None:
        loop.spend(write_seconds)
        data = stream.take()
        if writes is not None and stream.events_sent:
            writes.append(data)

    def on_ready() -> None:
        loop.call_soon(write)

    stream = member.api.hub.open(on_ready)
    stream.create(rpc_pb2.WatchCreateRequest(**(fields or ALL)))  # type: ignore[arg-type]
    return stream


@pytest.mark.slow
async def test_an_occasional_change_is_delivered_in_steps_without_a_pause(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        streams = [prompt_stream(member) for _ in range(STREAMS)]
        await member.apply(put(b"k"))
        assert not member.components.watches.busy
        sent = member.api.hub.count().events
        assert sent < len(streams)
        for _ in range(40):
            await iterations(1)
            before, sent = sent, member.api.hub.count().events
            assert sent - before <= WATCH_BUDGET // WRITE_COST
        assert sent == len(streams)


@pytest.mark.slow
async def test_sustained_changes_share_writes(tmp_path: Path) -> None:
    writes: list[bytes] = []
    async with follower(tmp_path) as member:
        streams = [prompt_stream(member, writes=writes) for _ in range(STREAMS)]
        for _ in range(50):
            await member.apply(put(b"k"))
            await asyncio.sleep(0.02)
        await asyncio.sleep(0.2)
        assert member.api.hub.count() == (STREAMS, STREAMS, 0, 50 * STREAMS)
        assert {stream.queue.responses for stream in streams} == {1 + 50}
        assert len(writes) * WRITE_COST <= (1.2 + FAN_OUT_SAVED_SECONDS) * FAN_OUT_RATE


@pytest.mark.slow
async def test_slow_writes_leave_time_for_other_work(tmp_path: Path) -> None:
    clock, write_seconds = asyncio.get_running_loop().time, 0.0002
    async with follower(tmp_path) as member:
        writes: list[bytes] = []
        for _ in range(STREAMS):
            prompt_stream(member, write_seconds, writes)
        await iterations(2)
        began = clock()
        while clock() - began < 5:
            await member.apply(put(b"k"))
            await asyncio.sleep(0.1)
        writing_seconds = len(writes) * write_seconds
        assert 0 < writing_seconds <= (clock() - began + 2 * FAN_OUT_SAVED_SECONDS) * FAN_OUT_TIME_SHARE


@pytest.mark.slow
async def test_eager_progress_is_sent_in_small_steps_at_a_limited_rate(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        streams = [prompt_stream(member, key=b"quiet", progress_notify=True) for _ in range(EAGER_STREAMS)]

        def notifications() -> int:
            return sum(stream.queue.responses for stream in streams) - len(streams) * (1 + requests)

        for requests in range(1, 11):
            for stream in streams:
                stream.request_progress()
            for _ in range(5):
                await member.apply(put(b"k"))
                if requests == 1:
                    before = notifications()
                    await iterations(1)
                    assert notifications() - before <= EAGER_PROGRESS_BUDGET // WRITE_COST
                await asyncio.sleep(0.02)
        allowed = (1 + FAN_OUT_SAVED_SECONDS) * EAGER_PROGRESS_RATE / WRITE_COST
        assert allowed / 2 < notifications() <= allowed
