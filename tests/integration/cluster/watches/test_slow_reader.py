"""The kernel ends no connection of a client that is alive, however slowly it reads."""

import contextlib
import http.client
import json
import socket
import time
from pathlib import Path

import pytest

from raftkv.system.listening import listen
from tests.support.programs.processes import CALL_SECONDS, cluster

EVENTS = 3000


def test_connections_have_keepalives_but_no_user_timeout() -> None:
    with listen("127.0.0.1", 0) as listener:
        assert listener.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            assert listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 0


@pytest.mark.soak
def test_a_watcher_that_handles_one_event_a_second_gets_all_of_a_burst(tmp_path: Path) -> None:
    with (
        cluster(tmp_path, 1) as running,
        running.client() as client,
        contextlib.closing(http.client.HTTPConnection(running.members[0].endpoint, timeout=CALL_SECONDS)) as watcher,
    ):
        watcher.request("POST", "/v3/watch", json.dumps({"create_request": {"key": "a2V5"}}))
        with watcher.getresponse() as responses:
            assert json.loads(responses.readline())["result"]["created"]
            revisions = [client.put("key", "value") for _ in range(EVENTS)]
            seen: list[int] = []
            while len(seen) < EVENTS:
                seen += [int(one["kv"]["mod_revision"]) for one in json.loads(responses.readline())["result"]["events"]]
                if len(seen) < 100:
                    time.sleep(1)
        assert seen == revisions
