"""Watchers of real members keep up with writers that never pause.

The writers use transactions, because with single puts a Python client could not keep the members busy.

Guarantees: watch-cost.
"""

import asyncio
import random
from pathlib import Path

import grpc
import pytest

from raftkv.pb import rpc_pb2 as pb
from tests.support.programs.processes import cluster
from tests.support.watching import PATH

KEYS = 2000
WRITERS = 8
PUTS = 16
VALUE = bytes(8000)
MAX_LAG = 500
"""Maximum number of acknowledged events that a watcher has not received."""
PAUSED_WRITES = 200
WRITES = 2000
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]


class Workload:
    """Writers, and the newest revision that they were told."""

    def __init__(self) -> None:
        self.revision = 1
        self.pause_ended = asyncio.Event()

    async def write(self, channel: grpc.aio.Channel, rng: random.Random) -> None:
        txn = channel.unary_unary("/etcdserverpb.KV/Txn", pb.TxnRequest.SerializeToString, pb.TxnResponse.FromString)
        while self.revision < WRITES:
            puts = [pb.PutRequest(key=b"k%d" % number, value=VALUE) for number in rng.sample(range(KEYS), PUTS)]
            response = await txn(pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
            self.revision = max(self.revision, response.header.revision)
            if self.revision > PAUSED_WRITES:
                self.pause_ended.set()

    async def watch(self, endpoint: str, *, paused: bool) -> list[int]:
        """Return the lag after each response that arrived while the writers were running."""
        async with grpc.aio.insecure_channel(endpoint, options=OPTIONS) as channel:
            call = channel.stream_stream(PATH, pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString)()
            create = pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True, start_revision=2)
            await call.write(pb.WatchRequest(create_request=create))
            if paused:
                await self.pause_ended.wait()
            lags, received = [], 0
            while self.revision < WRITES:
                for event in (await call.read()).events:
                    assert event.kv.mod_revision == 2 + received // PUTS
                    received += 1
                lags.append((self.revision - 1) * PUTS - received)
            return lags


@pytest.mark.soak
async def test_watchers_keep_up_with_sustained_writes_and_catch_up_after_a_pause(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as running:
        leading = running.leader()
        leader, follower = leading.endpoint, running.serving_members(leading)[0].endpoint
        load = Workload()
        async with asyncio.timeout(600), grpc.aio.insecure_channel(leader, options=OPTIONS) as channel:
            writers = asyncio.gather(*(load.write(channel, random.Random(seed)) for seed in range(WRITERS)))
            prompt, *paused = await asyncio.gather(
                load.watch(follower, paused=False), load.watch(leader, paused=True), load.watch(follower, paused=True)
            )
            await writers
        assert max(prompt) <= MAX_LAG
        for lags in paused:
            assert max(lags) > MAX_LAG
            assert max(lags[-20:]) <= MAX_LAG
