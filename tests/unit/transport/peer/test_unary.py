"""Unary calls between members. The h2 library checks the frames; all other tests use raftkv's own server."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest

from raftkv.protocol.status import StatusError
from raftkv.system.listening import listen
from raftkv.transport.grpc import Context, Method
from raftkv.transport.http import Tls, frames
from raftkv.transport.http.tls import DialTls
from raftkv.transport.peer import connection
from raftkv.transport.peer.authentication import CLUSTER_ID, FROM, TO, PeerAuthenticator
from raftkv.transport.peer.connection import Dialer, PeerConnection, UnaryConnection
from raftkv.transport.peer.unary import ConnectionPool
from tests.support.certificates import Authority
from tests.support.serving import grpc_app, http_server
from tests.support.waiting import until
from tests.unit.transport.http.memory import Transport

WAIT_SECONDS = 90.0
METHOD = "/s/M"


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


class Peer:
    """A server built on the h2 library, which responds when the test says so."""

    def __init__(self, window: int) -> None:
        self.window = window
        self.url = ""
        self.connections = 0
        self.bodies: dict[int, bytearray] = {}
        self.ended: set[int] = set()
        self.reset: set[int] = set()
        self.headers: dict[int, dict[str, str]] = {}
        self.activity = asyncio.Event()

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writer = writer
        self.connections += 1
        config = h2.config.H2Configuration(client_side=False, header_encoding="utf-8")
        self.h2 = h2.connection.H2Connection(config)
        values = {h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: self.window}
        self.h2.local_settings = h2.settings.Settings(client=False, initial_values=values)
        self.h2.initiate_connection()
        self.flush()
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                for event in self.h2.receive_data(data):
                    self.take(event)
                self.flush()
                self.activity.set()

    def take(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.RequestReceived():
                self.headers[event.stream_id] = dict(event.headers)
                self.bodies[event.stream_id] = bytearray()
            case h2.events.DataReceived():
                self.bodies[event.stream_id] += event.data
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            case h2.events.StreamEnded():
                self.ended.add(event.stream_id)
            case h2.events.StreamReset():
                self.reset.add(event.stream_id)

    def flush(self) -> None:
        self.writer.write(self.h2.data_to_send())

    async def answer(self, stream: int, message: bytes) -> None:
        self.h2.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        rest = memoryview(framed(message))
        while rest:
            size = min(self.h2.local_flow_control_window(stream), self.h2.max_outbound_frame_size, len(rest))
            self.h2.send_data(stream, bytes(rest[:size]), pad_length=3 if len(message) < 100 else None)
            rest = rest[size:]
            self.flush()
            if rest:
                await until(lambda: self.h2.local_flow_control_window(stream))
        self.h2.send_headers(stream, [("grpc-status", "0")], end_stream=True)
        self.flush()


@contextlib.asynccontextmanager
async def served(window: int = 1 << 16) -> AsyncIterator[tuple[ConnectionPool, Peer]]:
    peer, pool = Peer(window), ConnectionPool(Dialer())
    async with asyncio.timeout(WAIT_SECONDS), await asyncio.start_server(peer.accept, "127.0.0.1", 0) as listener:
        peer.url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        try:
            yield pool, peer
        finally:
            pool.close()


def start_call(pool: ConnectionPool, peer: Peer, request: bytes, timeout: float = WAIT_SECONDS) -> asyncio.Task[bytes]:
    return asyncio.ensure_future(pool.call(peer.url, METHOD, request, (("some-name", "x"),), timeout=timeout))


@pytest.mark.loop("asyncio", "uvloop")
async def test_concurrent_calls_share_a_connection_and_end_in_any_order() -> None:
    async with served() as (pool, peer):
        tasks = [start_call(pool, peer, b"q%d" % number) for number in range(20)]
        await until(lambda: len(peer.ended) == 20)
        wanted = {":method": "POST", ":path": METHOD, ":scheme": "http", "te": "trailers", "some-name": "x"}
        for stream in sorted(peer.ended, reverse=True):
            assert wanted.items() <= peer.headers[stream].items()
            await peer.answer(stream, b"to " + bytes(peer.bodies[stream][5:]))
        assert [await task for task in tasks] == [b"to q%d" % number for number in range(20)]
        assert peer.connections == 1


@pytest.mark.slow
@pytest.mark.parametrize("window", [100, 1 << 16])
@pytest.mark.loop("asyncio", "uvloop")
async def test_large_requests_and_responses_respect_flow_control(window: int) -> None:
    """The h2 library closes the connection if a window is exceeded."""
    message = bytes(range(256)) * (40 if window == 100 else 4096)
    answer = bytes(10 << 20)
    async with served(window) as (pool, peer):
        tasks = [start_call(pool, peer, message), start_call(pool, peer, message[::-1])]
        await until(lambda: len(peer.ended) == 2)
        assert sorted(peer.bodies.values()) == sorted((framed(message), framed(message[::-1])))
        for stream in sorted(peer.ended):
            await peer.answer(stream, answer)
        assert [await task for task in tasks] == [answer, answer]


@pytest.mark.loop("asyncio", "uvloop")
async def test_a_grpc_status_differs_from_a_transport_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async with served() as (pool, peer):
        for stream, headers, error in (
            (1, [("grpc-status", "9"), ("grpc-message", "not%20you")], "FAILED_PRECONDITION"),
            (3, [("grpc-status", "77")], "UNKNOWN"),
        ):
            task = start_call(pool, peer, b"x")
            await until(lambda stream=stream: stream in peer.ended)
            peer.h2.send_headers(stream, [(":status", "200"), *headers], end_stream=True)
            peer.flush()
            with pytest.raises(StatusError) as status:
                await task
            assert status.value.code.name == error
        for stream, headers, words in (
            (5, [(":status", "404")], "HTTP status 404"),
            (7, [(":status", "200"), ("grpc-status", "0")], "not a single message"),
        ):
            task = start_call(pool, peer, b"x")
            await until(lambda stream=stream: stream in peer.ended)
            peer.h2.send_headers(stream, headers, end_stream=True)
            peer.flush()
            with pytest.raises(ConnectionError, match=words):
                await task
        task = start_call(pool, peer, b"x")
        await until(lambda: 9 in peer.ended)
        peer.h2.reset_stream(9, 2)
        peer.flush()
        with pytest.raises(ConnectionError, match="reset with HTTP/2 error 2"):
            await task
        monkeypatch.setattr(connection, "MAX_ANSWER_BYTES", 100)
        task = start_call(pool, peer, b"x")
        await until(lambda: 11 in peer.ended)
        await peer.answer(11, bytes(200))
        with pytest.raises(ConnectionError, match="larger than 100 bytes"):
            await task
        assert peer.connections == 1


@pytest.mark.loop("asyncio", "uvloop")
async def test_a_call_that_times_out_is_reset_and_others_continue() -> None:
    async with served() as (pool, peer):
        patient = start_call(pool, peer, b"patient")
        # The short timeout must not include the time to connect.
        await until(lambda: 1 in peer.ended)
        with pytest.raises(ConnectionError, match=r"no response within 0\.2 s"):
            await start_call(pool, peer, b"late", 0.2)
        await until(lambda: peer.reset == {3})
        assert peer.headers[3]["grpc-timeout"] == "200m"
        await peer.answer(1, b"yes")
        assert await patient == b"yes"


@pytest.mark.loop("asyncio", "uvloop")
async def test_calls_fail_with_their_connection_and_the_next_call_opens_a_new_one() -> None:
    async with served() as (pool, peer):
        for lost in (
            lambda: peer.writer.transport.abort(),
            lambda: peer.writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n"),
        ):
            peer.ended.clear()
            task = start_call(pool, peer, b"x")
            await until(lambda: peer.ended)
            lost()
            with pytest.raises(ConnectionError):
                await task
        peer.ended.clear()
        tasks = [start_call(pool, peer, b"before"), start_call(pool, peer, b"after")]
        await until(lambda: len(peer.ended) == 2)
        peer.h2.close_connection(last_stream_id=1)
        peer.flush()
        with pytest.raises(ConnectionError, match="refuses calls"):
            await tasks[1]
        peer.writer.transport.abort()
        with pytest.raises(ConnectionError, match="lost"):
            await tasks[0]
        assert peer.connections == 3
        task = start_call(pool, peer, b"x")
        await until(lambda: peer.connections == 4)
        pool.close()
        with pytest.raises(ConnectionError, match="closed here"):
            await task
        with pytest.raises(ConnectionError, match="closed here"):
            await start_call(pool, peer, b"x")


async def test_an_unresponsive_member_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "PING_SECONDS", 0.01)
    async with served() as (pool, peer):
        task = start_call(pool, peer, b"x")
        for _ in range(3):
            peer.activity.clear()
            await peer.activity.wait()
        assert not task.done()
        monkeypatch.setattr(connection, "PONG_SECONDS", 0.01)
        peer.flush = lambda: None  # type: ignore[method-assign]
        with pytest.raises(ConnectionError, match="nothing received"):
            await task


async def test_a_connection_that_receives_data_does_not_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async with served(1 << 24) as (pool, peer):
        task = start_call(pool, peer, b"x")
        await until(lambda: peer.ended)
        (client,) = pool._made
        monkeypatch.setattr(connection, "PONG_SECONDS", 3600.0)
        client._ping()
        for _ in range(3):
            # The timeout expires again and again without a response to the ping, but data has arrived since.
            client.data_received(b"")
            client._judge()
        assert not task.done()
        client._judge()
        with pytest.raises(ConnectionError, match="nothing received"):
            await task


@pytest.mark.loop("asyncio", "uvloop")
async def test_a_connection_without_free_stream_ids_is_replaced_but_completes_its_calls(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "LAST_STREAM", 5)
    async with served() as (pool, peer):
        tasks = []
        for stream in (1, 3, 5):
            tasks.append(start_call(pool, peer, b"x"))
            await until(lambda wanted=stream: wanted in peer.ended)
        first, first_writer = peer.h2, peer.writer
        again = start_call(pool, peer, b"again")
        await until(lambda: peer.connections == 2 and peer.bodies[1] == framed(b"again"))
        await peer.answer(1, b"new")
        assert await again == b"new"
        peer.h2, peer.writer = first, first_writer
        for stream, task in zip((1, 3), tasks, strict=False):
            await peer.answer(stream, b"%d" % stream)
            assert await task == b"%d" % stream
        pool.close()
        with pytest.raises(ConnectionError, match="closed here"):
            await tasks[2]


@pytest.mark.parametrize("host", ["a..b", "x" * 64])
@pytest.mark.loop("asyncio", "uvloop")
async def test_an_invalid_host_name_is_a_connection_error(host: str) -> None:
    pool = ConnectionPool(Dialer())
    with pytest.raises(ConnectionError, match="not a valid host name"):
        await pool.call(f"http://{host}:1", METHOD, b"", timeout=WAIT_SECONDS)
    pool.close()


@pytest.mark.loop("asyncio", "uvloop")
async def test_an_attempt_to_connect_outlives_the_call_that_started_it() -> None:
    class SlowDialer:
        attempts = 0
        proceed = asyncio.Event()

        async def connect(self, url: str, connection: PeerConnection) -> None:
            self.attempts += 1
            await self.proceed.wait()
            await Dialer().connect(url, connection)

    dial = SlowDialer()
    async with served() as (_, peer):
        with contextlib.closing(ConnectionPool(dial)) as pool:
            for _attempt in range(3):
                with pytest.raises(ConnectionError, match="no response"):
                    await start_call(pool, peer, b"x", 0.01)
            dial.proceed.set()
            task = start_call(pool, peer, b"x")
            await until(lambda: peer.ended)
            await peer.answer(1, b"yes")
            assert (await task, dial.attempts) == (b"yes", 1)


# With raftkv's own server


class PeerCertificates:
    """A certificate authority, and TLS settings for a member's port and for connections to it."""

    def __init__(self, directory: Path) -> None:
        self.authority = Authority(directory)
        certificate, key = self.authority.issue("server")
        self.server_tls = Tls(certificate=certificate, key=key, client_ca=self.authority.file)
        certificate, key = self.authority.issue("member")
        self.client_tls = DialTls(certificate=certificate, key=key, ca=self.authority.file)


@pytest.fixture
def world(tmp_path: Path) -> PeerCertificates:
    return PeerCertificates(tmp_path)


@contextlib.asynccontextmanager
async def member(tls: Tls | None) -> AsyncIterator[str]:
    async def answer(request: bytes, context: Context) -> bytes:
        return request + b" " + " ".join(context.metadata[name] for name in (CLUSTER_ID, FROM, TO)).encode()

    server = http_server(grpc_app({METHOD: Method.unary(answer)}), listen("127.0.0.1", 0), grace_seconds=1.0, tls=tls)
    await server.start()
    try:
        async with asyncio.timeout(WAIT_SECONDS):
            yield f"{'https' if tls else 'http'}://{server.address}"
    finally:
        await server.stop()


async def outcome(url: str, tls: DialTls) -> str:
    with contextlib.closing(ConnectionPool(Dialer(tls))) as pool:
        try:
            return (
                await pool.call(url, METHOD, b"x", PeerAuthenticator(0xC, 1, str).metadata(2), timeout=WAIT_SECONDS)
            ).decode()
        except OSError as error:
            return f"refused: {error}"


async def reached(server_tls: Tls, client_tls: DialTls) -> bool:
    async with member(server_tls) as url:
        return await outcome(url, client_tls) == "x c 1 2"


@pytest.mark.loop("asyncio", "uvloop")
async def test_connections_use_only_the_configured_tls_versions_and_ciphers(world: PeerCertificates) -> None:
    old, new = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
    one, other = ("ECDHE-ECDSA-AES128-GCM-SHA256",), ("ECDHE-ECDSA-AES256-GCM-SHA384",)
    assert await reached(world.server_tls, world.client_tls)
    assert await reached(replace(world.server_tls, maximum=old), replace(world.client_tls, maximum=old))
    assert not await reached(replace(world.server_tls, maximum=old), replace(world.client_tls, minimum=new))
    assert not await reached(replace(world.server_tls, minimum=new), replace(world.client_tls, maximum=old))
    server_tls = replace(world.server_tls, maximum=old, ciphers=one)
    assert await reached(server_tls, replace(world.client_tls, ciphers=one))
    assert not await reached(server_tls, replace(world.client_tls, ciphers=other))


@pytest.mark.loop("asyncio", "uvloop")
async def test_certificates_of_members_are_verified_unless_that_is_disabled(
    world: PeerCertificates, tmp_path: Path
) -> None:
    other = Authority(tmp_path / "other")
    assert not await reached(world.server_tls, replace(world.client_tls, ca=other.file))
    assert await reached(world.server_tls, replace(world.client_tls, ca=other.file, verify=False))
    assert not await reached(world.server_tls, replace(world.client_tls, certificate=None, key=None))
    elsewhere, key = world.authority.issue("far", ["far.example"])
    assert not await reached(replace(world.server_tls, certificate=elsewhere, key=key), world.client_tls)


@pytest.mark.parametrize(("valid_for", "accepted"), [("localhost", True), ("127.0.0.1", False), ("*.localhost", False)])
@pytest.mark.loop("asyncio", "uvloop")
async def test_a_certificate_must_have_the_host_name_of_the_url(
    world: PeerCertificates, valid_for: str, accepted: bool
) -> None:
    certificate, key = world.authority.issue("named", [valid_for])
    async with member(replace(world.server_tls, certificate=certificate, key=key)) as url:
        found = await outcome(url.replace("127.0.0.1", "localhost"), world.client_tls)
    assert ("x c 1 2" if accepted else "not valid for 'localhost'") in found


@pytest.mark.loop("asyncio", "uvloop")
async def test_replaced_tls_files_apply_to_the_next_connection(world: PeerCertificates, tmp_path: Path) -> None:
    """Both the certificate of the client and its CA bundle are replaced."""
    dialled, listening = tmp_path / "dialled", tmp_path / "listening"
    ours, theirs = Authority(dialled), Authority(listening)
    client_certificate, key = ours.issue("member")
    certificate, server_key = theirs.issue("server")
    server_tls = Tls(certificate=certificate, key=server_key, client_ca=theirs.file)
    client_tls = DialTls(certificate=client_certificate, key=key, ca=ours.file)
    async with member(server_tls) as url:
        assert "refused" in await outcome(url, client_tls), "neither side trusts the other"
        client_tls.ca.write_bytes(theirs.file.read_bytes())  # type: ignore[union-attr]
        assert "refused" in await outcome(url, client_tls), "the server does not trust the client yet"
        for old, new in zip((client_certificate, key), theirs.issue("member"), strict=True):
            old.write_bytes(new.read_bytes())
        assert await outcome(url, client_tls) == "x c 1 2"
        key.write_text("nonsense")
        assert "cannot use the TLS files" in await outcome(url, client_tls)


async def test_a_reset_during_a_request_is_not_answered_with_a_reset() -> None:
    """RFC 9113, section 5.4.2."""
    client, transport = UnaryConnection("x"), Transport()
    transport.protocol = client
    client.connection_made(transport)
    client.data_received(frames.settings([]))
    call = asyncio.create_task(client.call("/a", bytes(1 << 20), ()))
    # One iteration starts the call, and the next one writes its frames.
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    sent = len(transport.written)
    assert sent > 1 << 15
    client.data_received(frames.number_frame(frames.RST_STREAM, 1, 8))
    with pytest.raises(ConnectionError, match="reset"):
        await call
    assert len(transport.written) == sent
    client.close()


@pytest.mark.parametrize(("scheme", "cause"), [("http", "its port expects TLS"), ("https", "that port has no TLS")])
async def test_a_url_with_the_wrong_scheme_is_explained(tmp_path: Path, scheme: str, cause: str) -> None:
    certificate, key = Authority(tmp_path).issue("server")
    tls = Tls(certificate=certificate, key=key) if scheme == "http" else None
    server = http_server(grpc_app({}), listen("127.0.0.1", 0), tls=tls, grace_seconds=1.0)
    await server.start()
    try:
        with contextlib.closing(UnaryConnection("peer")) as opened, pytest.raises(ConnectionError, match=cause):
            await Dialer().connect(f"{scheme}://{server.address}", opened)
    finally:
        await server.stop()
