"""A fast JSON encoder for watch responses, which converts a response once for all clients that receive it.

The general encoder takes longer for an event than the store takes for the write, so watchers would fall behind.
"""

import asyncio
from binascii import b2a_base64
from collections import OrderedDict

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.gateway.json_messages import encode, transcode
from raftkv.transport.http.limits import IterationBudget

INLINE_BYTES = 6 << 20
"""Size of the watch responses that all streams together convert in one event loop iteration; about 35 ms."""
CACHE_BYTES = 4 << 20
"""Maximum memory of the recent responses and their lines."""
_EVENT_BYTES = 2 << 10
"""Number of bytes whose conversion takes as long as that of a small event."""
_ENTRY_BYTES = 200
"""Memory of a cached line without the line and its response."""


def result_line(response: bytes) -> bytes:
    """Return the line of a streamed response for its JSON object."""
    return b'{"result":' + response + b"}\n"


class WatchLines:
    """Converts encoded watch responses to lines, and remembers the latest ones.

    The key is the whole response, so a client gets only the conversion of what it was sent.
    """

    def __init__(self) -> None:
        self._budget = IterationBudget(INLINE_BYTES)
        self._lines: OrderedDict[bytes, bytes] = OrderedDict()
        self._bytes = 0

    def try_convert(self, message: bytes) -> bytes | None:
        """Return the line of a small response, or None if it needs `convert` because this iteration has no time."""
        line = self._lines.get(message)
        if line is None and self._budget.left > 0:
            response = rpc_pb2.WatchResponse.FromString(message)
            self._budget.spend(_work(message, response))
            line = self._encode(message, response)
        return line

    async def convert(self, message: bytes) -> bytes:
        """Return the line of a response.

        A thread returns its result two event loop iterations later. On a busy member, watch responses arrive faster
        than that, so they are converted here, except for very large ones.
        """
        if len(message) <= INLINE_BYTES:
            if (line := self._lines.get(message)) is not None:
                # Sending a line costs about a quarter as much as converting it.
                await self._budget.reserve(len(message) // 4)
                return line
            response = rpc_pb2.WatchResponse.FromString(message)
            if (work := _work(message, response)) <= INLINE_BYTES:
                await self._budget.reserve(work)
                return self._lines.get(message) or self._encode(message, response)
        return result_line(await asyncio.to_thread(transcode, rpc_pb2.WatchResponse, message))

    def _encode(self, message: bytes, response: rpc_pb2.WatchResponse) -> bytes:
        line = self._lines[message] = result_line(encode_watch_response(response))
        self._bytes += len(message) + len(line) + _ENTRY_BYTES
        while self._bytes > CACHE_BYTES:
            self._bytes -= sum(map(len, self._lines.popitem(last=False))) + _ENTRY_BYTES
        return line


def _work(message: bytes, response: rpc_pb2.WatchResponse) -> int:
    return len(message) + len(response.events) * _EVENT_BYTES


def encode_watch_response(response: rpc_pb2.WatchResponse) -> bytes:
    """Return the same as `encode`. The events are removed from the response."""
    events = b",".join(map(_event, response.events))
    response.ClearField("events")
    rest = encode(response)
    if not events:
        return rest
    return b'%b%b"events":[%b]}' % (rest[:-1], b"" if rest == b"{}" else b",", events)


def _event(event: kv_pb2.Event) -> bytes:
    fields = [b'"type":"DELETE"'] if event.type == kv_pb2.Event.DELETE else []
    if event.HasField("kv"):
        fields.append(b'"kv":' + _key_value(event.kv))
    if event.HasField("prev_kv"):
        fields.append(b'"prev_kv":' + _key_value(event.prev_kv))
    return b"{%b}" % b",".join(fields)


def _key_value(kv: kv_pb2.KeyValue) -> bytes:
    """Encode a KeyValue. All its fields are bytes or 64-bit integers, which need no escaping."""
    fields = [
        b'"%b":"%b"'
        % (field.name.encode(), b2a_base64(value, newline=False) if type(value) is bytes else b"%d" % value)
        for field, value in kv.ListFields()
    ]
    return b"{%b}" % b",".join(fields)
