"""The TLS handshakes of a listener: when they run, how many are in progress, and which ones are dropped.

A handshake takes milliseconds of CPU time and up to 200 KiB before the client has proved anything. Real clients arrive
in thousands after a member has failed, and they must not displace each other. So a handshake passes three stages:

1. Until the client's first record is complete, it has no TLS state, and needs little more than a file descriptor.
2. It waits for one of `MAX_HANDSHAKES` slots. Meanwhile the listener leaves new connections in the kernel's backlog.
3. It has a slot, and the scheduler runs each of its steps.

A handshake loses its slot only if its client is silent. The time that a client waits for the server does not count.
"""

import asyncio
import logging
import ssl
import time
from collections.abc import Callable
from typing import cast

from raftkv.load.accounts import Account
from raftkv.load.policy import MAX_HANDSHAKES, SILENT_SECONDS, TLS_BYTES
from raftkv.load.scheduler import Group
from raftkv.transport.http.limits import peer_closed
from raftkv.transport.http.requests import address_of
from raftkv.transport.http.tls import ListenerTls
from raftkv.transport.http.tls_transport import RECORD_BYTES, TlsTransport

logger = logging.getLogger(__name__)

MAX_WAITING_BYTES = 2 * RECORD_BYTES
"""Maximum received data that waits for a step. No ClientHello is that large; later in the handshake, reading pauses."""
_RECORD_HEADER_BYTES = 5
_HANDSHAKE_RECORD = 22
_CHECK_SECONDS = 0.1
type Refuse = Callable[[tuple[str, int] | None, str], None]


class Handshakes:
    """The incomplete handshakes of a listener.

    Invariants:
    1. `_silent` holds the handshakes that wait for their client, longest first. `_silent_in_slot` holds those of them
       that have a slot.
    2. `_ready` is empty unless all slots are taken.
    """

    def __init__(self, tls: ListenerTls, group: Group, refuse: Refuse, timeout_seconds: Callable[[], float]) -> None:
        """Begin without handshakes.

        Args:
            tls: provides the context of each handshake.
            group: runs the steps.
            refuse: reports a refused certificate, with the client's address and the reason.
            timeout_seconds: returns the time for which a client may keep the server waiting.
        """
        self._tls = tls
        self._outgoing = ssl.MemoryBIO()
        self._group = group
        self._refuse = refuse
        self._timeout_seconds = timeout_seconds
        self._all: set[Handshake] = set()
        self._ready: dict[Handshake, None] = {}
        self._slots: set[Handshake] = set()
        self._silent: dict[Handshake, float] = {}
        """Loop time since which each client is silent."""
        self._silent_in_slot: dict[Handshake, float] = {}
        self._timer: asyncio.TimerHandle | None = None

    def has_room(self) -> bool:
        """Return whether another handshake may begin, because none waits for a slot."""
        return not self._ready

    def drop_all(self) -> None:
        """Close the connections of all handshakes."""
        self._ready.clear()
        for handshake in tuple(self._all):
            handshake.abort()

    # Called by a handshake

    def add(self, handshake: Handshake) -> None:
        """Track the handshake of a connection that was just accepted."""
        self._all.add(handshake)
        self.await_client(handshake)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_CHECK_SECONDS, self._check)

    def new_transport(self, socket: asyncio.Transport) -> TlsTransport:
        """Return the TLS state for a handshake that has its slot."""
        return TlsTransport(socket, self._tls.current_context(), self._outgoing)

    def await_client(self, handshake: Handshake) -> None:
        """Note that it is the client's turn. If it already was, the time continues: single bytes gain nothing."""
        now = asyncio.get_running_loop().time()
        since = self._silent.setdefault(handshake, now)
        if now - since > self._timeout_seconds():
            # `_check` never finds a client that always has another byte waiting for the scheduler.
            handshake.abort()
        elif handshake in self._slots:
            self._silent_in_slot.setdefault(handshake, since)

    def client_responded(self, handshake: Handshake) -> None:
        """Note that the client has sent all that the server was waiting for."""
        self._silent.pop(handshake, None)
        self._silent_in_slot.pop(handshake, None)

    def schedule(self, handshake: Handshake) -> None:
        """Run the next step of a handshake once it has a slot, and the scheduler has room."""
        if handshake in self._slots:
            self._group.run(handshake.step)
        else:
            self.client_responded(handshake)
            self._ready[handshake] = None
            self._fill_slots()

    def remove(self, handshake: Handshake) -> None:
        """Forget a handshake that has ended. Safe to call twice."""
        self._all.discard(handshake)
        self._ready.pop(handshake, None)
        self._slots.discard(handshake)
        self.client_responded(handshake)
        if self._ready:
            asyncio.get_running_loop().call_soon(self._fill_slots)
        if not self._all and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def log_failure(self, socket: asyncio.Transport, error: ssl.SSLError) -> None:
        """Log why a handshake has failed."""
        if isinstance(error, ssl.SSLCertVerificationError):
            self._refuse(address_of(socket, "peername"), self._tls.explain(error))
        elif getattr(error, "reason", None) == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
            self._refuse(address_of(socket, "peername"), "the client has no certificate")
        else:
            logger.debug("a TLS handshake failed: %s", error)
            self._tls.log_own_flaws()

    def _fill_slots(self) -> None:
        while self._ready and (len(self._slots) < MAX_HANDSHAKES or self._drop_silent()):
            handshake = next(iter(self._ready))
            del self._ready[handshake]
            self._slots.add(handshake)
            self._group.run(handshake.step)

    def _drop_silent(self) -> bool:
        handshake = _first_silent_for(SILENT_SECONDS, self._silent_in_slot)
        if handshake is None:
            return False
        logger.warning("dropping a silent TLS handshake, because %d are under way", len(self._all))
        handshake.abort()
        return True

    def _check(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(_CHECK_SECONDS, self._check)
        while (handshake := _first_silent_for(self._timeout_seconds(), self._silent)) is not None:
            handshake.abort()
        self._fill_slots()


def _first_silent_for(seconds: float, silent: dict[Handshake, float]) -> Handshake | None:
    """Return the first handshake that has been silent for so long, unless its data only waits for the scheduler."""
    latest = asyncio.get_running_loop().time() - seconds
    for handshake, since in silent.items():
        if since > latest:
            break
        if not handshake.scheduled:
            return handshake
    return None


class Handshake(asyncio.Protocol):
    """The protocol of a socket until its handshake is complete."""

    def __init__(self, handshakes: Handshakes, protocol: asyncio.Protocol, account: Account) -> None:
        """`protocol` gets the connection after the handshake. If that fails, only its `connection_lost` is called."""
        self._handshakes = handshakes
        self._account = account
        self._protocol: asyncio.Protocol | None = protocol
        self._socket: asyncio.Transport | None = None
        self._tls: TlsTransport | None = None
        self._received = bytearray()
        self.scheduled = False
        """Whether received data waits for a slot or for the scheduler."""
        handshakes.add(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not every event loop's transports inherit from asyncio's.
        self._socket = cast(asyncio.Transport, transport)
        if self._protocol is None:
            self._socket.abort()

    def data_received(self, data: bytes) -> None:
        """Schedule the next step. Reading continues, so a step sees all that the client has sent by then."""
        assert self._socket is not None
        # OpenSSL keeps the certificates, and its input buffer never shrinks.
        self._account.count_fixed(2 * len(data))
        if self._account.closed:
            return
        self._received += data
        if len(self._received) > MAX_WAITING_BYTES:
            if self._tls is None:
                self.abort()
                return
            self._socket.pause_reading()
        if not self.scheduled and (self._tls is not None or not _is_partial_record(self._received)):
            self.scheduled = True
            self._handshakes.schedule(self)

    def eof_received(self) -> bool:
        """Stay open if a pending step may find a request. That step resumes reading, which reports the end again."""
        assert self._socket is not None
        self._socket.pause_reading()
        return self.scheduled and self._tls is not None

    def step(self) -> int:
        """Process the received data, and return how many microseconds that took."""
        began = time.perf_counter()
        self.scheduled = False
        if self._tls is None:
            self._account.count_fixed(TLS_BYTES)
        if self._socket is None or self._protocol is None or self._socket.is_closing():
            self.abort()
        elif self._tls is None and peer_closed(self._socket):
            # The client gave up while it waited. Serving such clients would keep the others waiting until they do too.
            self.abort()
        else:
            self._socket.resume_reading()
            self._continue(self._socket, self._protocol)
        return int((time.perf_counter() - began) * 1e6)

    def _continue(self, socket: asyncio.Transport, protocol: asyncio.Protocol) -> None:
        data, self._received = bytes(self._received), bytearray()
        try:
            self._tls = tls = self._tls or self._handshakes.new_transport(socket)
            flights = tls.flights
            complete = tls.handshake(data)
        except ssl.SSLError as error:
            self._handshakes.log_failure(socket, error)
            socket.close()
            self.connection_lost(None)
            return
        if complete:
            self._protocol = None
            self._handshakes.remove(self)
            tls.start(protocol)
            return
        if tls.flights > flights:
            self._handshakes.client_responded(self)
        self._handshakes.await_client(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._handshakes.remove(self)
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connection_lost(exc)

    def abort(self) -> None:
        """Close the connection, unless the handshake has ended."""
        if self._protocol is not None and self._socket is not None:
            self._socket.abort()
        self.connection_lost(None)


def _is_partial_record(data: bytearray) -> bool:
    """Return whether data is the beginning of a handshake record. OpenSSL judges everything else."""
    if len(data) < _RECORD_HEADER_BYTES:
        return True
    size = int.from_bytes(data[3:_RECORD_HEADER_BYTES], "big")
    return data[0] == _HANDSHAKE_RECORD and len(data) - _RECORD_HEADER_BYTES < size <= RECORD_BYTES
