"""When a member records its revocation lists."""

import asyncio
import contextlib
from pathlib import Path

import pytest

from raftkv.load.connections import ConnectionBudget
from raftkv.protocol.tls_report import describe_pem
from raftkv.server.config import Config
from raftkv.server.member import member_tls
from raftkv.server.member.listeners import Listeners
from tests.support.budgets import server_load, unlimited_budget
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.memory import App
from tests.unit.transport.http.tls_server import WAIT_SECONDS, tell_user


@pytest.mark.parametrize("event", ["connection", "stop"])
async def test_both_lists_are_recorded_before_the_next_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    monkeypatch.setattr(member_tls, "CHECK_SECONDS", 3600)
    authority = Authority(tmp_path / "pki")
    (certificate, key), (stolen, _) = authority.issue("server"), authority.issue("stolen")
    files = {"cert": certificate, "key": key, "trusted_ca": authority.file}
    config = Config(
        data_dir=str(tmp_path),
        listen_client_urls=("https://127.0.0.1:0",),
        listen_peer_urls=("https://127.0.0.1:0",),
        **{f"{port}{name}_file": str(file) for port in ("", "peer_") for name, file in files.items()},
        **{f"{port}_crl_file": str(authority.revoke()) for port in ("client", "peer")},
    )
    tls = member_tls.MemberTls(config)
    tls.start()
    async with contextlib.AsyncExitStack() as closing, asyncio.timeout(WAIT_SECONDS):
        closing.callback(tls.stop)
        budget = ConnectionBudget(unlimited_budget())
        listeners = Listeners(config, "listen-client-urls", "client", budget, closing, tls=tls)
        closing.push_async_callback(listeners.stop)
        await listeners.serve(App(tell_user), server_load())
        authority.revoke(stolen)
        if event == "stop":
            tls.stop()
        else:
            context = trusting(authority.file)
            context.load_cert_chain(certificate, key)
            reader, writer = await asyncio.open_connection(*listeners.addresses[0].split(":"), ssl=context)
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            assert await reader.read()
            writer.close()
        for port in ("client", "peer"):
            assert f"{describe_pem(stolen.read_bytes())[0].serial:x} " in (tmp_path / "revoked" / port).read_text()
