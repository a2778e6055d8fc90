"""Which TLS handshakes are dropped while their steps wait for the scheduler, in virtual time and without sockets."""

import asyncio
import contextlib
import ssl
from collections import deque
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.load.scheduler import Step
from raftkv.transport.http import Tls
from raftkv.transport.http.handshakes import MAX_WAITING_BYTES, Handshake, Handshakes
from raftkv.transport.http.tls import ListenerTls
from tests.support.budgets import unlimited_account
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.memory import Transport

pytestmark = pytest.mark.loop("virtual")

TIMEOUT_SECONDS = 10.0


class Dial(asyncio.Protocol):
    """A client whose handshake waits for `step`, as it would in a busy group."""

    def __init__(self, directory: Path) -> None:
        authority = Authority(directory)
        certificate, key = authority.issue("server")
        self.jobs: deque[Step] = deque()
        group = Mock(run=self.jobs.append)
        tls = ListenerTls(Tls(certificate=certificate, key=key))
        handshakes = Handshakes(tls, group, Mock(), lambda: TIMEOUT_SECONDS)
        self.socket, self.handshake, self.connected = (
            Transport(),
            Handshake(handshakes, self, unlimited_account()),
            False,
        )
        self.socket.set_protocol(self.handshake)
        self.handshake.connection_made(self.socket)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = trusting(authority.file).wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.connected = True

    def next_flight(self) -> bytes:
        self.incoming.write(self.socket.written)
        self.socket.written.clear()
        with contextlib.suppress(ssl.SSLWantReadError):
            self.client.do_handshake()
        return self.outgoing.read()

    def send(self, data: bytes) -> None:
        assert self.socket.reading
        self.handshake.data_received(data)

    def step(self) -> None:
        self.jobs.popleft()()


async def test_waiting_for_the_server_does_not_count_even_if_a_flight_arrives_in_parts(tmp_path: Path) -> None:
    dial = Dial(tmp_path)
    for _ in range(2):
        flight = dial.next_flight()
        dial.send(flight[:10])
        dial.send(flight[10:])
        await asyncio.sleep(2 * TIMEOUT_SECONDS)
        dial.step()
    assert dial.connected


async def test_a_client_that_always_has_a_byte_waiting_is_dropped(tmp_path: Path) -> None:
    dial = Dial(tmp_path)
    dial.send(dial.next_flight())
    dial.step()
    for byte in dial.next_flight()[:3]:
        assert not dial.socket.closing
        dial.send(bytes([byte]))
        await asyncio.sleep(0.4 * TIMEOUT_SECONDS)
        dial.step()
    assert dial.socket.closing


async def test_the_data_that_waits_for_a_step_is_limited(tmp_path: Path) -> None:
    """Guarantees: bounded-clients."""
    new, started = Dial(tmp_path), Dial(tmp_path)
    new.send(new.next_flight() + bytes(MAX_WAITING_BYTES))
    assert new.socket.closing
    started.send(started.next_flight())
    started.step()
    finished = started.next_flight()
    started.client.write(bytes(MAX_WAITING_BYTES))
    started.send(finished + started.outgoing.read())
    assert not started.socket.reading
    started.step()
    assert started.connected
    assert started.socket.reading


@pytest.mark.parametrize("finished", [False, True])
async def test_a_half_closed_connection_stays_only_if_its_last_flight_waits(tmp_path: Path, finished: bool) -> None:
    """A complete request may have arrived with that flight."""
    dial = Dial(tmp_path)
    dial.send(dial.next_flight())
    dial.step()
    if finished:
        dial.send(dial.next_flight())
    assert dial.handshake.eof_received() is finished
    if finished:
        assert not dial.socket.reading
        dial.step()
        assert dial.connected
        assert dial.socket.reading
