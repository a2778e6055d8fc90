"""A plain get whose value is not cached, from the wire to the disk and back."""

import asyncio
from pathlib import Path

from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.transport.grpc import Method
from tests.support.replica.controlled import damage, follower, put
from tests.support.serving import grpc_app
from tests.unit.transport.grpc.hosting import hosted
from tests.unit.transport.grpc.wire import WAIT_SECONDS, connect, message

RANGE = "/etcdserverpb.KV/Range"


def get(key: bytes) -> bytes:
    return message(rpc_pb2.RangeRequest(key=key).SerializeToString())


async def test_a_cold_get_delays_no_other_call_and_reports_damage(tmp_path: Path) -> None:
    async with asyncio.timeout(WAIT_SECONDS), follower(tmp_path) as member:
        await member.apply(put(b"cold", b"on disk"), put(b"damaged", b"precious"))
        await member.flush()
        damage(member.directory, b"precious")
        read = Method.unary(
            lambda data, context: member.api.reader.read(
                rpc_pb2.RangeRequest.FromString(data), None, True, context.allocation
            )
        )
        app = grpc_app({RANGE: read}, max_receive_bytes=1000, max_send_bytes=1000)
        async with hosted(app) as address, connect(address) as wire:
            member.reads.held = True
            cold = await wire.open(RANGE, body=get(b"cold"), end=True)
            assert (await wire.call(RANGE, get(b"missing"))).status[0] == Code.OK
            assert len(member.reads.waiting) == 1
            impatient = await wire.call(RANGE, get(b"cold"), [("grpc-timeout", "20m")])
            assert impatient.status[0] == Code.DEADLINE_EXCEEDED
            await member.apply(put(b"cold", b"later"))
            member.reads.resume()
            await wire.until(lambda: wire.answers[cold].ended)
            response = rpc_pb2.RangeResponse.FromString(wire.answers[cold].messages[0])
            assert (response.header.revision, response.kvs[0].value) == (3, b"on disk")
            assert (await wire.call(RANGE, get(b"damaged"))).status[0] == Code.DATA_LOSS
        assert (read.calls.handled[Code.OK], read.calls.handled[Code.DATA_LOSS]) == (2, 1)
