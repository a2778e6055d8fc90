"""The CPU time of raftkv's Python clients, compared with bare calls of grpcio that send the same messages.

A bare call builds its request and parses its response. It has no deadline, no metadata and no failover.
"""

import asyncio
import random
import time
from collections.abc import Callable
from typing import Any

import grpc

from raftkv.client import AsyncClient, Client, rpcs
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.errors import CheckFailed

BARE, CLIENT = "grpcio", "client"
KEYS, VALUE_BYTES = 1000, 256
BATCH = 20
"""Number of calls after which the other side has its turn, so that changes of the machine affect both alike."""

type Call = Callable[[str], Any]
type Result = tuple[str, dict[str, float]]
"""The name of a method, and the microseconds of CPU time per call of both sides, including all threads."""


class _Comparison:
    """Runs all calls in an event loop, but awaits only those of asynchronous clients."""

    def __init__(self, client: Client | AsyncClient, channel: Any) -> None:
        self._name = type(client).__name__
        self._awaits = isinstance(client, AsyncClient)
        self._keys = [f"/services/web/instance-{number:06}" for number in range(KEYS)]
        self._value = value = random.randbytes(VALUE_BYTES)
        read, write = (
            channel.unary_unary(rpc.path, rpc.request.SerializeToString, rpc.response.FromString)
            for rpc in (rpcs.RANGE, rpcs.PUT)
        )
        self._methods: dict[str, dict[str, Call]] = {
            "put": {
                BARE: lambda key: write(pb.PutRequest(key=key.encode(), value=value)),
                CLIENT: lambda key: client.put(key, value),
            },
            "get": {BARE: lambda key: read(pb.RangeRequest(key=key.encode())), CLIENT: lambda key: client.get(key)},
        }

    async def run(self, rounds: int, calls: int) -> list[Result]:
        keys = self._keys[: max(calls, BATCH)]
        await self._seconds(self._methods["put"][CLIENT], keys)
        for side, call in self._methods["get"].items():
            found = await call(keys[0]) if self._awaits else call(keys[0])
            if found is None or (found.kvs[0] if side == BARE else found).value != self._value:
                raise CheckFailed(f"{side} did not read the value that was written")
        results = []
        for method, sides in self._methods.items():
            for _ in range(rounds):
                used, batches = dict.fromkeys(sides, 0.0), max(calls // BATCH, 1)
                for _ in range(batches):
                    batch = random.sample(keys, BATCH)
                    for side in random.sample(list(sides), len(sides)):
                        used[side] += await self._seconds(sides[side], batch)
                results.append((f"{self._name}.{method}", {side: used[side] / batches / BATCH * 1e6 for side in used}))
        return results

    async def _seconds(self, call: Call, keys: list[str]) -> float:
        begin = time.process_time()
        for key in keys:
            await call(key) if self._awaits else call(key)
        return time.process_time() - begin


def measure(endpoint: str, rounds: int, calls: int) -> list[Result]:
    """Return a result for each method and round. `endpoint` is an http:// URL, and `calls` the number in a round."""
    address = endpoint.removeprefix("http://")

    async def both() -> list[Result]:
        with Client(endpoint, timeout=60) as client, grpc.insecure_channel(address) as channel:
            results = await _Comparison(client, channel).run(rounds, calls)
        async with AsyncClient(endpoint, timeout=60) as other, grpc.aio.insecure_channel(address) as other_channel:
            return results + await _Comparison(other, other_channel).run(rounds, calls)

    return asyncio.run(both())
