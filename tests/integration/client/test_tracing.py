"""Both clients under OpenTelemetry's instrumentation of gRPC, which patches a whole process."""

from tests.integration.client.programs import started
from tests.support.programs.servers import serve

PROGRAM = """
import asyncio, sys
from opentelemetry.instrumentation.grpc import GrpcAioInstrumentorClient, GrpcInstrumentorClient
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.trace import set_tracer_provider
from raftkv.client import AsyncClient, Client

class Recorder(SpanProcessor):
    def on_start(self, span, parent_context=None):
        methods.append(span.name.rpartition("/")[2])

methods, provider = [], TracerProvider()
provider.add_span_processor(Recorder())
set_tracer_provider(provider)
GrpcInstrumentorClient().instrument()
GrpcAioInstrumentorClient().instrument()

with Client(sys.argv[1], timeout=60) as client, client.watch("k") as watch:
    assert client.put("k", "") == watch.next(60).revision

async def main():
    async with AsyncClient(sys.argv[1], timeout=60) as client, client.watch("k") as watch:
        assert await client.put("k", "") == (await watch.next(60)).revision

asyncio.run(main())
assert (methods.count("Put"), methods.count("Watch")) == (2, 0), methods
"""


def test_calls_have_spans_and_shared_streams_have_none(tmp_path):
    with serve("raftkv", tmp_path) as endpoint, started("-c", PROGRAM, endpoint, quiet=False):
        pass
