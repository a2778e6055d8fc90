"""Passes the call of a tool to a member whose client port the tool cannot reach (raftkv/supervision/daemon.py).

The receiver treats it like a call at its client port: it checks the caller's credentials itself, and audits the call.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple
from urllib.parse import parse_qs

from raftkv.pb import members_pb2, peer_pb2, rpc_pb2
from raftkv.protocol import tls_report
from raftkv.protocol.status import Code, StatusError
from raftkv.server.api.messages import decode
from raftkv.server.rpcs import RANGE, RPCS
from raftkv.transport.grpc import Context, Method
from raftkv.transport.http.requests import Request
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

MAX_SECONDS = 3600.0
"""Longest time for a relayed call."""
MAX_REQUEST_BYTES = 1024
"""Largest path and request of a relayed call."""
PAGES = ("/metrics", "/readyz", tls_report.PATH)
"""The pages that are relayed."""
_RELAYED = frozenset(path for path, traits in RPCS.items() if traits.relayed)
_HEALTH_READ = rpc_pb2.RangeRequest(key=b"health").SerializeToString()
_METADATA = ("token", "authorization", "hasleader", "user-agent")


def _check(call: members_pb2.RelayRequest) -> None:
    """Raise StatusError unless a call is about its receiver. Any member can answer the others."""
    is_health_read = (call.path, call.request) == (RANGE, _HEALTH_READ)
    is_known = is_health_read or call.path in _RELAYED or call.path.partition("?")[0] in PAGES
    if not is_known or call.ByteSize() > MAX_REQUEST_BYTES:
        raise StatusError(Code.INVALID_ARGUMENT, "raftkv: this call is not relayed: send it to the member's own URL")


async def send(peers: PeerClient, call: members_pb2.RelayRequest, context: Context) -> bytes:
    """Pass a call on with the credentials of its caller, and return the response.

    Raises:
        StatusError: the receiver's error, or UNAVAILABLE if it does not answer.
    """
    _check(call)
    metadata = {name: str(context.metadata[name]) for name in _METADATA if name in context.metadata}
    relayed = peer_pb2.RelayedCall(
        call=call, metadata=metadata, certificate_user=context.certificate_user, identity=context.identity
    )
    left = MAX_SECONDS if context.deadline is None else context.deadline - asyncio.get_running_loop().time()
    try:
        # The caller's own deadline ends the call first, so that it can tell a timeout from a refusal.
        answer = await peers.call(call.member_id, rpcs.RELAY, relayed, timeout=min(left + 1, MAX_SECONDS))
    except NoAnswer as error:
        raise StatusError(Code.UNAVAILABLE, f"raftkv: member {call.member_id:x} does not answer: {error}") from error
    if answer.code:
        raise StatusError(Code(answer.code), answer.message)
    return answer.response


class Receiver(NamedTuple):
    """Answers relayed calls with the routes of the client port."""

    methods: Mapping[str, Method]
    """The methods by path, with their interceptors."""
    pages: Mapping[str, Callable[[Mapping[str, list[str]]], Awaitable[tuple[int, bytes, object]]]]
    """The pages by path. Each takes a query, and returns the status, the body and the headers."""

    async def answer(self, request: bytes, context: Context) -> bytes:
        """Handle `Peer.Relay` for a sender that is known to be a member."""
        try:
            response = await self._call(decode(peer_pb2.RelayedCall, request), context)
        except StatusError as error:
            return peer_pb2.RelayedAnswer(code=error.code, message=error.message).SerializeToString()
        return peer_pb2.RelayedAnswer(response=response).SerializeToString()

    async def _call(self, relayed: peer_pb2.RelayedCall, context: Context) -> bytes:
        _check(relayed.call)
        path, _, query = relayed.call.path.partition("?")
        if path in PAGES:
            _, body, _ = await self.pages[path](parse_qs(query, keep_blank_values=True))
            return body
        headers = [(name.encode(), value.encode()) for name, value in relayed.metadata.items()]
        connection = context.request.connection._replace(
            certificate_user=relayed.certificate_user, identity=relayed.identity
        )
        inner = Context(Request(connection, "POST", path, b"", headers), context.allocation, deadline=context.deadline)
        response = await self.methods[path].handler(relayed.call.request, inner)
        if path == RANGE:
            # Only the success of the read matters, and a value could be large.
            return b""
        return response if isinstance(response, bytes) else b"".join(response)
