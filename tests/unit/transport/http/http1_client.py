"""An HTTP/1.1 client that needs no socket."""

from raftkv.transport.http.exchange import Application
from raftkv.transport.http.http1 import Http1
from raftkv.transport.http.requests import ConnectionInfo
from tests.support.budgets import unlimited_account
from tests.unit.transport.http.memory import Transport, run_iterations


class Client:
    """Sends bytes to an `Http1`."""

    def __init__(self, app: Application, user: str = "") -> None:
        self.transport = Transport()
        self.forgotten = 0
        info = ConnectionInfo(unlimited_account(), certificate_user=user)
        self.connection = Http1(app, self.transport, info, lambda socket: None, self._forget)
        self.transport.protocol = self.connection

    def _forget(self, connection: object) -> None:
        self.forgotten += 1

    async def ask(self, data: bytes) -> bytes:
        """Send data, and return the response after some event-loop iterations."""
        self.transport.protocol.data_received(data)
        await run_iterations(10)
        answer = bytes(self.transport.written)
        self.transport.written.clear()
        return answer
