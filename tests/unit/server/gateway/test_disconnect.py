"""Disconnecting HTTP/1.1 clients, over sockets."""

import asyncio
import json
from collections.abc import Callable

import pytest

from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer
from tests.support.serving import http_server
from tests.unit.server.gateway.service import Service, port


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
@pytest.mark.parametrize("leave", [asyncio.StreamWriter.close, asyncio.StreamWriter.write_eof])
async def test_a_call_ends_when_its_client_disconnects(
    leave: Callable[[asyncio.StreamWriter], None], host: str
) -> None:
    service, staying = Service(), Service()
    served = []
    try:
        for one in (service, staying):
            served.append(http_server(port(one.app()), listen(host, 0), grace_seconds=1.0))
            await served[-1].start()
        writers = [await watch(host, server) for server in served]
        leave(writers[0])
        await asyncio.wait_for(service.ended.wait(), 90)
        assert not staying.ended.is_set()
        for writer in writers:
            writer.close()
        await asyncio.wait_for(staying.ended.wait(), 90)
    finally:
        for server in served:
            await server.stop()


async def watch(host: str, server: HttpServer) -> asyncio.StreamWriter:
    reader, writer = await asyncio.open_connection(host, int(server.address.rpartition(":")[2]))
    body = b'{"create_request":{}}'
    writer.write(b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
    line = b""
    while not line.startswith(b"{"):
        line = await asyncio.wait_for(reader.readline(), 90)
    assert json.loads(line) == {"result": {"created": True}}
    return writer
