"""The WebSocket gateway compared with etcd's: the messages are equal, with requests and responses in turn."""

import socket
import time
from collections.abc import Sequence
from pathlib import Path

import pytest
from wsproto.events import AcceptConnection, CloseConnection, RejectConnection, TextMessage

from raftkv.client import Client
from tests.interop.http.masking import masked
from tests.support import websocket
from tests.support.programs.etcd_programs import missing
from tests.support.programs.servers import serve

SECONDS = 90.0


class WebSocket(websocket.WebSocket):
    """A client whose responses are comparable between servers."""

    def ask(self, text: str) -> bytes:
        """Send a message and return the response."""
        self.send(text)
        return self.text()

    def text(self) -> bytes:
        event = self.next()
        assert isinstance(event, TextMessage), event
        return masked(event.data.encode())


def talk(endpoint: str) -> list[object]:
    """Return the responses to a watch with several requests, to lease renewals, and to an unknown path."""
    watch = WebSocket(endpoint, "/v3/watch")
    responses: list[object] = [type(watch.opened)]
    responses += [watch.ask(f'{{"create_request":{{"key":"YQ==","watch_id":"{number}"}}}}') for number in (1, 2)]
    responses.append(watch.ask('{"cancel_request":{"watch_id":"1"}}'))
    with Client(endpoint) as client:
        for value in ("1", "2"):
            client.put("a", value)
            responses.append(watch.text())
        client.lease(600, lease_id=77)
    watch.close()
    renewals = WebSocket(endpoint, "/v3/lease/keepalive")
    responses += [renewals.ask('{"ID":"77"}'), renewals.ask('{"ID":"78"}'), renewals.ask('{"ID":77}')]
    renewals.close()
    responses += send_fragments(endpoint)
    unknown = WebSocket(endpoint, "/v3/nosuch")
    responses += [unknown.ask("{}"), type(unknown.next())]
    unknown.close()
    return responses


def send_fragments(endpoint: str) -> list[object]:
    """Return the responses to a request that is split into several messages, and to invalid JSON."""
    responses: list[object] = [ask_in_chunks(endpoint, "/v3/lease/keepalive", '{"ID":', '"77"', "}")]
    responses += [refusal(endpoint, "/v3/kv/range", broken) for broken in ("nonsense", '{"key', "{5")]
    return responses


def ask_in_chunks(endpoint: str, path: str, *chunks: str) -> bytes:
    client = WebSocket(endpoint, path)
    for chunk in chunks[:-1]:
        client.send(chunk)
    response = client.ask(chunks[-1])
    client.close()
    return response


def refusal(endpoint: str, path: str, broken: str) -> bytes:
    """Return the response to invalid JSON, after which the socket is closed."""
    client = WebSocket(endpoint, path)
    response = client.ask(broken)
    assert isinstance(client.next(), CloseConnection)
    client.close()
    return response


def test_the_messages_match_etcd(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path / "raftkv") as endpoint:
        found = talk(endpoint)
        # etcd responds neither to a unary call, whose body never ends, nor to invalid JSON in a stream.
        assert b'"revision"' in ask_in_chunks(endpoint, "/v3/kv/put", '{"key":', '"YQ=="}')
        assert b'{"code":3,' in refusal(endpoint, "/v3/watch", "nonsense")
        rejected = WebSocket(endpoint, "/health")
        assert isinstance(rejected.opened, RejectConnection)
        rejected.close()
    assert found[0] is AcceptConnection
    assert b'{"code":3,"message":"syntax error"' in found[-3]  # type: ignore[operator]
    assert found[-1] is CloseConnection
    assert b'"created":true' in found[1]  # type: ignore[operator]
    if not missing():
        with serve("etcd", tmp_path) as endpoint:
            assert talk(endpoint) == found


def test_a_watch_ends_when_the_client_disconnects(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint:
        watch = WebSocket(endpoint, "/v3/watch")
        watch.ask('{"create_request":{"key":"YQ=="}}')
        assert watchers(endpoint) == 1
        watch.close()
        deadline = time.monotonic() + SECONDS
        while watchers(endpoint):
            assert time.monotonic() < deadline, "the watch is still open"
            time.sleep(0.05)


def test_a_watch_without_watchers_ends_after_an_invalid_message(tmp_path: Path) -> None:
    """etcd keeps the socket open."""
    with serve("raftkv", tmp_path) as endpoint:
        watch = WebSocket(endpoint, "/v3/watch")
        watch.ask('{"create_request":{"key":"YQ=="}}')
        watch.ask('{"cancel_request":{"watch_id":"0"}}')
        watch.send("nonsense")
        assert isinstance(watch.next(), CloseConnection)
        watch.close()


def watchers(endpoint: str) -> int:
    with socket.create_connection(endpoint.split(":"), timeout=SECONDS) as connection:  # type: ignore[arg-type]
        connection.sendall(b"GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
        text = b"".join(iter(lambda: connection.recv(65536), b"")).decode()
    return int(float(text.partition("\netcd_debugging_mvcc_watcher_total ")[2].partition("\n")[0]))


@pytest.mark.parametrize(("subprotocols", "chosen"), [(("Bearer", "token-1"), "Bearer"), ((), None)])
def test_a_token_can_be_sent_as_a_subprotocol(subprotocols: Sequence[str], chosen: str | None, tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint:
        renewals = WebSocket(endpoint, "/v3/lease/keepalive", subprotocols)
        assert isinstance(renewals.opened, AcceptConnection)
        assert renewals.opened.subprotocol == chosen
        renewals.close()
