"""A TLS server that tells each client which user its certificate names."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator

from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer, Tls
from raftkv.transport.http.exchange import Exchange, respond
from raftkv.transport.http.tls import ListenerTls
from tests.support.serving import http_server
from tests.unit.transport.http.memory import App

WAIT_SECONDS = 90.0


async def tell_user(exchange: Exchange) -> None:
    respond(exchange, 200, b"user=" + exchange.request.connection.certificate_user.encode(), ())


@contextlib.asynccontextmanager
async def serving(tls: Tls | ListenerTls) -> AsyncIterator[HttpServer]:
    server = http_server(App(tell_user), listen("127.0.0.1", 0), grace_seconds=1.0, tls=tls)
    await server.start()
    try:
        yield server
    finally:
        await server.stop()


async def ask(server: HttpServer, context: ssl.SSLContext) -> str:
    """Return the user that the application sees, or the reason why there is no response."""
    try:
        async with asyncio.timeout(WAIT_SECONDS):
            reader, writer = await asyncio.open_connection(*server.address.split(":"), ssl=context)
            writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            answer = await reader.read()
            writer.close()
    except ssl.SSLCertVerificationError as error:
        return f"not verified: {error.verify_message}"
    except OSError:
        return "refused"
    return answer.rpartition(b"user=")[2].decode() if b"user=" in answer else "refused"
