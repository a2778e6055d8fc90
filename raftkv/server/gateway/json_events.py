"""Converts a watch response to JSON once for all clients that receive it."""

import asyncio
from collections import OrderedDict

from raftkv.load.scheduler import Group
from raftkv.pb import rpc_pb2
from raftkv.server.gateway.json_encoder import encode
from raftkv.server.gateway.json_messages import transcode

INLINE_BYTES = 6 << 20
"""Size of a watch response above which a thread converts it."""
CACHE_BYTES = 4 << 20
"""Maximum memory of the recent responses and their lines."""
_BYTES_PER_UNIT = 180
"""Number of bytes that cost one unit to convert."""
_EVENT_COST = 11
_LINE_COST = 6
_ENTRY_BYTES = 200
"""Memory of a cached line without the line and its response."""


def result_line(response: bytes) -> bytes:
    """Return the line of a streamed response for its JSON object."""
    return b'{"result":' + response + b"}\n"


class WatchLines:
    """Converts encoded watch responses to lines, and remembers the latest ones.

    The key is the whole response, so a client gets only the conversion of what it was sent.
    """

    def __init__(self, group: Group) -> None:
        self._group = group
        self._lines: OrderedDict[bytes, bytes] = OrderedDict()
        self._bytes = 0

    def try_convert(self, message: bytes) -> bytes | None:
        """Return the line of a small response, or None if it needs `convert` because this iteration has no time."""
        if not self._group.has_room():
            return None
        if (line := self._lines.get(message)) is not None:
            self._group.spend(_cost_of_sending(message))
            return line
        response = rpc_pb2.WatchResponse.FromString(message)
        self._group.spend(_cost(message, response))
        return self._encode(message, response)

    async def convert(self, message: bytes) -> bytes:
        """Return the line of a response.

        A thread returns its result two event loop iterations later. On a busy member, watch responses arrive faster
        than that, so they are converted here, except for very large ones.
        """
        if len(message) <= INLINE_BYTES:
            if (line := self._lines.get(message)) is not None:
                await self._group.admit(_cost_of_sending(message))
                return line
            response = rpc_pb2.WatchResponse.FromString(message)
            if (cost := _cost(message, response)) <= self._group.share.cost:
                await self._group.admit(cost)
                return self._lines.get(message) or self._encode(message, response)
        return result_line(await asyncio.to_thread(transcode, rpc_pb2.WatchResponse, message))

    def _encode(self, message: bytes, response: rpc_pb2.WatchResponse) -> bytes:
        line = self._lines[message] = result_line(encode(response))
        self._bytes += len(message) + len(line) + _ENTRY_BYTES
        while self._bytes > CACHE_BYTES:
            self._bytes -= sum(map(len, self._lines.popitem(last=False))) + _ENTRY_BYTES
        return line


def _cost(message: bytes, response: rpc_pb2.WatchResponse) -> int:
    return _LINE_COST + len(message) // _BYTES_PER_UNIT + len(response.events) * _EVENT_COST


def _cost_of_sending(message: bytes) -> int:
    # Sending a long line costs about a quarter as much as converting it.
    return _LINE_COST + len(message) // (4 * _BYTES_PER_UNIT)
