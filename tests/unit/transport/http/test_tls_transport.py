"""The TLS layer of accepted connections, against OpenSSL's client, without a socket."""

import asyncio
import contextlib
import math
import random
import ssl
from pathlib import Path

import pytest

from raftkv.transport.http import Tls
from raftkv.transport.http.tls_transport import RECORD_BYTES, TlsTransport
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.memory import Transport, run_iterations

pytestmark = pytest.mark.deadline(90)

SHARED_OUTPUT = ssl.MemoryBIO()


class Session(asyncio.Protocol):
    """Both ends of a connection. The client sends `first` together with the end of its handshake, if it can."""

    def __init__(self, directory: Path, version: ssl.TLSVersion, first: bytes = b"") -> None:
        authority = Authority(directory)
        certificate, key = authority.issue("server")
        self.socket, self.received, self.lost = Transport(), b"", 0
        self.server = TlsTransport(
            self.socket, Tls(certificate=certificate, key=key, maximum=version).context(), SHARED_OUTPUT
        )
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.client = trusting(authority.file).wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")
        while not self.server.handshake(self.outgoing.read()):
            self.deliver()
            with contextlib.suppress(ssl.SSLWantReadError):
                self.client.do_handshake()
                self.client.write(first)
        self.deliver()
        self.client.do_handshake()
        self.server.start(self)

    def deliver(self) -> None:
        self.incoming.write(self.socket.written)
        self.socket.written.clear()

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost += 1


VERSIONS = pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])


def test_data_that_arrives_with_the_handshake_is_passed_on(tmp_path: Path) -> None:
    assert Session(tmp_path, ssl.TLSVersion.TLSv1_3, b"first").received == b"first"


@VERSIONS
def test_records_may_be_split_anywhere(tmp_path: Path, version: ssl.TLSVersion) -> None:
    session, chance = Session(tmp_path, version), random.Random(1)
    sent = [chance.randbytes(size) for size in (1, 16_384, 16_385, 100_000, 7)]
    for data in sent:
        session.client.write(data)
    while session.outgoing.pending:
        session.server.data_received(session.outgoing.read(chance.choice((1, 4, 5, 1000, 40_000))))
    assert session.received == b"".join(sent)


@VERSIONS
async def test_connections_that_share_a_buffer_get_only_their_own_records(
    tmp_path: Path, version: ssl.TLSVersion
) -> None:
    session, chance = Session(tmp_path, version), random.Random(1)
    for size in (1, 16_384, 1 << 20):
        other = Session(tmp_path, version)
        other.server.write(chance.randbytes(size))
        other.server.data_received(b"\x17\x03\x03\x00\x20" + bytes(32))
        assert other.socket.closing
        data = chance.randbytes(size)
        session.server.write(data)
        session.deliver()
        records = []
        while session.incoming.pending:
            records.append(session.client.read(1 << 20))
        assert b"".join(records) == data
        assert len(records) == math.ceil(size / RECORD_BYTES)


@VERSIONS
async def test_a_reply_of_openssl_ends_the_connection_only_before_tls_1_3(
    tmp_path: Path, version: ssl.TLSVersion
) -> None:
    """There it refuses a renegotiation. Python's client cannot ask for one, so the test supplies the reply."""
    session = Session(tmp_path, version)
    session.client.write(b"data")
    session.server._outgoing.write(b"reply")
    session.server.data_received(session.outgoing.read())
    assert session.socket.written == b"reply"
    assert session.socket.closing == (version is ssl.TLSVersion.TLSv1_2)


@VERSIONS
@pytest.mark.parametrize("ending", ["close_notify", "damage", "server"])
async def test_a_connection_ends_once(tmp_path: Path, version: ssl.TLSVersion, ending: str) -> None:
    session = Session(tmp_path, version)
    session.client.write(b"last")
    if ending == "close_notify":
        with contextlib.suppress(ssl.SSLWantReadError):
            session.client.unwrap()
        session.server.data_received(session.outgoing.read())
    elif ending == "damage":
        record = session.outgoing.read()
        session.server.data_received(record[:-1] + bytes([record[-1] ^ 1]))
    else:
        session.server.write(b"bye")
        session.server.close()
        session.server.data_received(session.outgoing.read())
        session.deliver()
        assert [session.client.read(), session.client.read()] == [b"bye", b""]
        session.socket.close()
    session.server.write(b"too late")
    await run_iterations()
    assert session.received == (b"last" if ending == "close_notify" else b"")
    assert session.lost == 1
    assert not SHARED_OUTPUT.pending
