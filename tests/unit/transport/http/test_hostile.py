"""Attacks over real sockets: others are served, memory use is limited, and nothing is left behind.

Guarantees: overload.
"""

import asyncio
import contextlib
import gc
import itertools
import os
import select
import socket
import ssl
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.load.connections import ConnectionBudget
from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer, ServerLoad, Tls, frames, handshakes
from raftkv.transport.http import server as module
from tests.support.budgets import server_load
from tests.support.certificates import Authority, trusting
from tests.support.paths import ROOT
from tests.support.serving import http_server
from tests.unit.transport.http.attacks import ATTACKS, FLOODS
from tests.unit.transport.http.memory import GET, App, plain, wait
from tests.unit.transport.http.sockets import (
    HANDSHAKE,
    WAIT_SECONDS,
    connect,
    get,
    read_to_end,
    requests,
    send_all,
    serving,
)


def resident_bytes() -> int:
    if not Path("/proc/self/statm").exists():
        pytest.skip("reads memory from /proc")
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


@contextlib.contextmanager
def bounded(megabytes: int) -> Iterator[None]:
    gc.collect()
    before = resident_bytes()
    yield
    assert resident_bytes() - before < megabytes << 20


pytestmark = [
    pytest.mark.loop("asyncio", "uvloop"),
    pytest.mark.deadline(100),
]


@pytest.mark.slow
@pytest.mark.parametrize("name", FLOODS)
async def test_a_flood_does_not_affect_others(name: str) -> None:
    app = App()
    async with serving(app) as server:
        with bounded(48):
            async with connect(server) as wild:
                flood = asyncio.create_task(send_all(wild, HANDSHAKE + FLOODS[name]))
                for _ in range(20):
                    assert (await get(server)).endswith(b"ok\r\n0\r\n\r\n")
                # The server may stop reading for good. A pause of the machine merely shortens the flood.
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(flood, 1.0)
                assert (await get(server)).endswith(b"ok\r\n0\r\n\r\n")
        assert app.ended >= 21


@pytest.mark.slow
async def test_many_streams_with_closed_windows() -> None:
    app = App(plain(b"x" * 1000))
    async with serving(app) as server, connect(server) as wild:
        with bounded(64):
            closed = frames.PREFACE + frames.settings([(frames.INITIAL_WINDOW_SIZE, 0)])
            reading = asyncio.create_task(read_to_end(wild))
            await send_all(wild, closed + requests(10_000, GET))
            async with asyncio.timeout(WAIT_SECONDS):
                while len(app.requests) < 10_000:
                    assert (await get(server)).startswith(b"HTTP/1.1 200")
        [connection] = [c for c in server._connections if hasattr(c, "_streams")]
        wild.shutdown(socket.SHUT_WR)
        await reading
        assert not connection._streams


@pytest.mark.slow
@pytest.mark.parametrize("first", [b"", b"PRI * HT", b"\r\n"])
async def test_ghsa_6vch_q96h_7gc3_a_silent_connection_is_closed(first: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", 0.2)
    monkeypatch.setattr("raftkv.transport.http.http1.HEAD_SECONDS", 0.2)
    async with serving(App()) as server, connect(server) as silent:
        await send_all(silent, first)
        async with asyncio.timeout(WAIT_SECONDS):
            await read_to_end(silent)
            silent.close()
            while server._connections:
                await asyncio.sleep(0)


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Tls:
    certificate, key = Authority(tmp_path_factory.mktemp("tls")).issue("server")
    return Tls(certificate=certificate, key=key)


def secure(tls: Tls) -> ssl.SSLContext:
    context = trusting(tls.certificate.with_name("ca.pem"))
    context.check_hostname = False
    return context


async def ask_securely(server: HttpServer, context: ssl.SSLContext) -> bytes:
    reader, writer = await asyncio.open_connection(*server.address.split(":"), ssl=context)
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
    answer = await reader.read()
    writer.close()
    return answer


async def half_open(server: HttpServer, stack: contextlib.AsyncExitStack, count: int) -> list[socket.socket]:
    """Open connections that send at most the first bytes of a TLS handshake."""
    halves = [await stack.enter_async_context(connect(server)) for _ in range(count)]
    for number, half in enumerate(halves):
        await send_all(half, b"\x16\x03\x01\x02\x00"[: number % 6])
    return halves


@pytest.mark.slow
async def test_ghsa_6vch_q96h_7gc3_an_incomplete_handshake_is_closed(tls: Tls, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(App(), tls) as server, contextlib.AsyncExitStack() as stack:
        with monkeypatch.context() as patch:
            patch.setattr(module, "FIRST_BYTES_SECONDS", 0.2)
            await asyncio.gather(*[read_to_end(half) for half in await half_open(server, stack, 50)])
        await counted(server.load, 0)
        assert (await ask_securely(server, secure(tls))).endswith(b"ok\r\n0\r\n\r\n")


@pytest.mark.slow
async def test_ghsa_6vch_q96h_7gc3_a_thousand_incomplete_handshakes_delay_no_other(
    tls: Tls, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They never time out here, so a request that waited for them would not complete. Memory use is limited."""
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", 3600.0)
    monkeypatch.setattr(handshakes, "SILENT_SECONDS", 3600.0)
    monkeypatch.setattr(handshakes, "MAX_HANDSHAKES", 20)
    context = secure(tls)
    async with serving(App(), tls) as server:
        assert (await ask_securely(server, context)).endswith(b"ok\r\n0\r\n\r\n")
        async with contextlib.AsyncExitStack() as stack:
            with bounded(20):
                await half_open(server, stack, 1000)
                for _ in range(5):
                    assert (await ask_securely(server, context)).endswith(b"ok\r\n0\r\n\r\n")
            assert server.load.connections >= 1000
        await counted(server.load, 0)
        assert (await ask_securely(server, context)).endswith(b"ok\r\n0\r\n\r\n")


async def counted_at_least(load: ServerLoad, connections: int) -> None:
    async with asyncio.timeout(WAIT_SECONDS):
        while load.connections < connections:
            await asyncio.sleep(0.001)


async def counted(load: ServerLoad, connections: int) -> None:
    async with asyncio.timeout(WAIT_SECONDS):
        while load.connections != connections:
            await asyncio.sleep(0.001)


def client_hello(context: ssl.SSLContext) -> bytes:
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


@pytest.mark.slow
async def test_clients_that_fall_silent_in_their_slots_cannot_keep_others_out(
    tls: Tls, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", 3600.0)
    monkeypatch.setattr(handshakes, "MAX_HANDSHAKES", 5)
    monkeypatch.setattr(handshakes, "SILENT_SECONDS", 0.1)
    context = secure(tls)
    async with serving(App(), tls) as server, contextlib.AsyncExitStack() as stack:
        for _ in range(15):
            await send_all(await stack.enter_async_context(connect(server)), client_hello(context))
        await counted(server.load, 5)
        assert (await ask_securely(server, context)).endswith(b"ok\r\n0\r\n\r\n")


@pytest.mark.slow
async def test_real_clients_wait_and_never_displace_each_other(tls: Tls, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", 3600.0)
    monkeypatch.setattr(handshakes, "SILENT_SECONDS", 3600.0)
    monkeypatch.setattr(handshakes, "MAX_HANDSHAKES", 2)
    context = secure(tls)
    async with serving(App(), tls) as server:
        for answer in await asyncio.gather(*[ask_securely(server, context) for _ in range(50)]):
            assert answer.endswith(b"ok\r\n0\r\n\r\n")


@pytest.mark.slow
async def test_handshakes_that_arrive_together_are_spread_over_iterations(
    tls: Tls, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", 3600.0)
    # Every step uses up a slice, on any machine.
    monkeypatch.setattr(handshakes, "time", SimpleNamespace(perf_counter=itertools.count().__next__))
    hello = client_hello(secure(tls))
    async with serving(App(), tls) as server, contextlib.AsyncExitStack() as stack:
        dials = [await stack.enter_async_context(connect(server)) for _ in range(30)]
        await counted(server.load, len(dials))
        for dial in dials:
            dial.send(hello)
        answered = 0
        while answered < len(dials):
            await asyncio.sleep(0)
            before, answered = answered, len(select.select(dials, [], [], 0)[0])
            assert answered - before <= 3


async def test_handshakes_count_as_connections(tls: Tls, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, they would use up the file descriptors that the member needs itself."""
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", 3600.0)
    context, load = secure(tls), server_load()
    server = http_server(
        App(wait),
        listen("127.0.0.1", 0),
        grace_seconds=1.0,
        tls=tls,
        load=load,
        budget=ConnectionBudget(load.memory, 3),
    )
    await server.start()
    address = server.address.split(":")
    async with connect(server) as oldest, connect(server):
        await counted(load, 2)
        talks = [await asyncio.open_connection(*address, ssl=context) for _ in range(3)]
        async with asyncio.timeout(WAIT_SECONDS):
            await read_to_end(oldest)
        await counted(load, 3)
        for _, writer in talks:
            writer.close()
        await counted(load, 0)
    await server.stop()


async def test_a_server_without_file_descriptors_accepts_again_later(tls: Tls, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)
    problems = [OSError(24, "too many"), OSError(24, "too many"), ConnectionAbortedError()]

    class Listener(socket.socket):
        def accept(self) -> tuple[socket.socket, object]:
            if problems:
                raise problems.pop()
            return super().accept()

    plain = listen("127.0.0.1", 0)
    listener = Listener(fileno=plain.detach())
    listener.setblocking(False)
    server = http_server(App(), listener, grace_seconds=1.0, tls=tls)
    await server.start()
    assert (await ask_securely(server, secure(tls))).endswith(b"ok\r\n0\r\n\r\n")
    await server.stop()
    assert not problems


ATTACKER = """
import socket, sys, time
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.attacks import ATTACKS
from tests.unit.transport.http.sockets import HANDSHAKE
port, name = int(sys.argv[1]), sys.argv[2]
many, flood = name in ("handshakes", "slow headers"), ATTACKS[name]
while True:
    dials = [socket.create_connection(("127.0.0.1", port)) for _ in range(1000 if many else 1)]
    for dial in dials:
        dial.settimeout(2)
        try:
            dial.sendall(flood if name == "handshakes" else HANDSHAKE if many else HANDSHAKE + flood)
        except OSError:
            pass
    for byte in flood[:100] if many else b"":
        time.sleep(0.05)
        for dial in dials[::10]:
            try:
                dial.sendall(bytes([byte]))
            except OSError:
                pass
    for dial in dials:
        dial.close()
"""


@pytest.fixture
def tuned() -> Iterator[None]:
    """Run few full garbage collections, as a member does, so that the tests' own objects do not cause delays."""
    before = gc.get_threshold()
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 10, 2)
    yield
    gc.set_threshold(*before)


@pytest.mark.soak
@pytest.mark.usefixtures("tuned")
@pytest.mark.parametrize("name", ATTACKS)
async def test_an_attack_at_most_triples_the_latency_of_others(name: str, tls: Tls) -> None:
    """The attacker is a separate process; the server runs in this one.

    Latency is measured during the attack, and before and after it, so that other work on the machine affects both
    results. The median of three runs counts.
    """

    async def times(server: HttpServer, context: ssl.SSLContext, taken: list[float]) -> None:
        for _ in range(50):
            started = time.perf_counter()
            assert (await ask_securely(server, context)).endswith(b"ok\r\n0\r\n\r\n")
            taken.append(time.perf_counter() - started)

    found = []

    async def scenario() -> None:
        context, quiet, attacked = secure(tls), list[float](), list[float]()
        # The application keeps no requests: the garbage collector would traverse them for as long as a response takes.
        app = plain(b"ok")
        async with serving(app) as plain_server, serving(app, tls) as server:
            target = server if name == "handshakes" else plain_server
            await times(server, context, [])
            await times(server, context, quiet)
            with bounded(200 if name == "handshakes" else 100):
                attacker = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-c", ATTACKER, target.address.rpartition(":")[2], name),
                    cwd=ROOT,
                )
                try:
                    await counted_at_least(target.load, 1)
                    for _ in range(2):
                        await times(server, context, attacked)
                finally:
                    attacker.kill()
                    await attacker.wait()
            await counted(target.load, 0)
            await times(server, context, quiet)
        before, now = (sorted(taken)[-len(taken) // 100] for taken in (quiet, attacked))
        print(f"{name}: p99 {now * 1e3:.1f} ms, quiet {before * 1e3:.1f} ms")
        found.append(now / before)

    for _ in range(3):
        await scenario()
    assert sorted(found)[1] <= 3


@pytest.mark.slow
async def test_a_thousand_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    # The first connection is silent until the last one is open, which takes long on a busy machine.
    monkeypatch.setattr(module, "FIRST_BYTES_SECONDS", WAIT_SECONDS)
    app = App(wait)
    async with serving(app) as server, contextlib.AsyncExitStack() as stack:
        with bounded(100):
            dials = [await stack.enter_async_context(connect(server)) for _ in range(1000)]
            for dial in dials:
                await send_all(dial, HANDSHAKE + requests(1, GET))
            async with asyncio.timeout(WAIT_SECONDS):
                while len(app.requests) < 1000:
                    await asyncio.sleep(0)
            app.answer = plain(b"ok")
            assert (await get(server)).endswith(b"ok\r\n0\r\n\r\n")
    assert app.ended == 1001


@pytest.mark.slow
async def test_a_stopping_server_does_not_wait_for_a_client_that_never_reads() -> None:
    app = App(plain(b"x" * (1 << 20)))
    server = http_server(app, listen("127.0.0.1", 0), grace_seconds=0.5)
    await server.start()
    async with connect(server) as deaf:
        large = frames.PREFACE + frames.settings([(frames.INITIAL_WINDOW_SIZE, 1 << 30)])
        await send_all(deaf, large + frames.number_frame(frames.WINDOW_UPDATE, 0, 1 << 30) + requests(20, GET))
        async with asyncio.timeout(WAIT_SECONDS):
            while len(app.requests) < 20:
                await asyncio.sleep(0)
            await server.stop()
        await counted(server.load, 0)
        assert app.ended == 20


async def test_a_client_that_is_still_sending_receives_the_last_frames() -> None:
    """Closing a socket with something unread in it would overtake them with a reset."""
    async with serving(App()) as server, connect(server) as talking:
        await send_all(talking, HANDSHAKE + frames.frame(frames.PING, 0, 1, bytes(8)) + bytes(1 << 20))
        assert b"unexpected frame of type 6" in await read_to_end(talking)
    async with serving(App()) as server, connect(server) as talking:
        await send_all(talking, b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10000000\r\n\r\n" + bytes(1 << 20))
        assert b"ok\r\n" in await read_to_end(talking)
