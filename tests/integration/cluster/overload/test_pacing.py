"""A member paces what thousands of clients do at once: their new streams, and their move to the other members."""

import contextlib
import signal
import socket
import time
from pathlib import Path

from raftkv.server.config.flags import parse
from raftkv.server.member import MemberServer
from raftkv.server.rpcs import AUTHENTICATE, KEEP_ALIVE, WATCH
from raftkv.testing.addresses import Address, Ports
from raftkv.transport.http import frames
from raftkv.transport.http.server import HAND_OVER_PER_SECOND
from tests.support.programs.processes import STABLE_LEADER, cluster, free_ports


async def test_renewals_do_not_share_a_group_with_watches_and_logins(tmp_path: Path) -> None:
    """tests/unit/transport/http/test_pacing.py shows what these settings of the client port do."""
    member = MemberServer(parse(["--data-dir", str(tmp_path / "data"), *Address(Ports(*free_ports(2))).flags()], {}))
    await member.start()
    try:
        (server,) = member._listeners["client"]._servers
        (peers,) = member._listeners["peer"]._servers
    finally:
        await member.stop()
    load = server.load
    assert peers.load.scheduler is not load.scheduler
    assert load.group_for(KEEP_ALIVE) is load.scheduler.urgent_streams
    assert load.group_for(WATCH) is load.group_for(AUTHENTICATE) is load.scheduler.streams
    assert AUTHENTICATE in load.paced_paths


def test_a_stopping_member_sends_its_clients_away_gradually(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as running, contextlib.ExitStack() as stack:
        member = running.members[0]
        host, port = member.endpoint.split(":")
        clients = [
            stack.enter_context(socket.create_connection((host, int(port)), 60)) for _ in range(HAND_OVER_PER_SECOND)
        ]
        for client in clients:
            client.sendall(frames.PREFACE + frames.settings([]))
        for client in clients:
            assert client.recv(1)
        began = time.monotonic()
        member.signal(signal.SIGTERM)
        for client in clients:
            with client.makefile("rb") as received:
                assert received.read().endswith(frames.goaway(0, frames.ErrorCode.NO_ERROR, ""))
        assert time.monotonic() - began > 0.9
        assert member.wait() == 0
