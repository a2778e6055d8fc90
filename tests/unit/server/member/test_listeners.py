"""The ports of a member, which one server after another uses."""

import asyncio
import contextlib
from pathlib import Path

import pytest

from raftkv.load.connections import ConnectionBudget
from raftkv.server.config import Config
from raftkv.server.member.listeners import Listeners
from raftkv.server.member.member_tls import MemberTls
from tests.support.budgets import server_load, unlimited_budget
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.memory import App
from tests.unit.transport.http.tls_server import WAIT_SECONDS, tell_user


@pytest.mark.loop("asyncio", "uvloop")
async def test_the_next_server_keeps_a_certificate_whose_files_cannot_be_read(tmp_path: Path) -> None:
    """A member starts new servers for a repair, which may coincide with a renewal of its certificate."""
    authority = Authority(tmp_path)
    certificate, key = authority.issue("server")
    config = Config(listen_client_urls=("https://127.0.0.1:0",), cert_file=str(certificate), key_file=str(key))
    async with contextlib.AsyncExitStack() as closing, asyncio.timeout(WAIT_SECONDS):
        budget = ConnectionBudget(unlimited_budget())
        listeners = Listeners(config, "listen-client-urls", "client", budget, closing, tls=MemberTls(config))
        closing.push_async_callback(listeners.stop)
        await listeners.serve(App(tell_user), server_load())
        await listeners.stop()
        key.unlink()
        await listeners.serve(App(tell_user), server_load())
        address = listeners.addresses[0].split(":")
        reader, writer = await asyncio.open_connection(*address, ssl=trusting(authority.file))
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        assert (await reader.read()).startswith(b"HTTP/1.1 200")
        writer.close()
