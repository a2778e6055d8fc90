"""Reads of clients that wait for the disk share its threads with entries and watchers."""

import asyncio
from pathlib import Path

import pytest

from raftkv.replica.runtime.read_scheduler import MAX_JOBS
from tests.support.replica.controlled import follower, iterations, put


@pytest.mark.loop("virtual")
async def test_a_backlog_of_reads_stays_out_of_the_threads_and_is_dropped_when_cancelled(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await member.apply(put(b"k", b"value"))
        await member.flush()
        member.reads.held = True
        reads = [asyncio.ensure_future(member.range(key=b"k")) for _ in range(4 * MAX_JOBS)]
        await iterations()
        assert len(member.reads.waiting) == MAX_JOBS
        for read in reads[MAX_JOBS : 2 * MAX_JOBS]:
            read.cancel()
        del reads[MAX_JOBS : 2 * MAX_JOBS]
        await iterations()
        assert sum(member.store._readers.values()) == len(reads)
        member.reads.resume()
        assert {found.kvs[0].value for found in await asyncio.gather(*reads)} == {b"value"}
