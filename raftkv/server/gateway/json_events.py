"""A fast JSON encoder for watch responses, which converts a response once for all clients that receive it.

The general encoder takes longer for an event than the store takes for the write, so watchers would fall behind.
"""

import asyncio
from binascii import b2a_base64
from collections import OrderedDict

from raftkv.load.scheduler import Group
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.gateway.json_messages import encode, transcode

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
        line = self._lines[message] = result_line(encode_watch_response(response))
        self._bytes += len(message) + len(line) + _ENTRY_BYTES
        while self._bytes > CACHE_BYTES:
            self._bytes -= sum(map(len, self._lines.popitem(last=False))) + _ENTRY_BYTES
        return line


def _cost(message: bytes, response: rpc_pb2.WatchResponse) -> int:
    return _LINE_COST + len(message) // _BYTES_PER_UNIT + len(response.events) * _EVENT_COST


def _cost_of_sending(message: bytes) -> int:
    # Sending a long line costs about a quarter as much as converting it.
    return _LINE_COST + len(message) // (4 * _BYTES_PER_UNIT)


def encode_watch_response(response: rpc_pb2.WatchResponse) -> bytes:
    """Return the same as `encode`."""
    fields = []
    for field, value in response.ListFields():
        if field.name == "events":
            fields.append(b'"events":[%b]' % b",".join(map(_event, value)))
        elif field.name == "header":
            fields.append(b'"header":' + _flat(value))
        elif field.name == "watch_id":
            fields.append(b'"watch_id":"%d"' % value)
        else:
            fields.append(encode(rpc_pb2.WatchResponse(**{field.name: value}))[1:-1])
    return b"{%b}" % b",".join(fields)


def _event(event: kv_pb2.Event) -> bytes:
    fields = [b'"type":"DELETE"'] if event.type == kv_pb2.Event.DELETE else []
    if event.HasField("kv"):
        fields.append(b'"kv":' + _flat(event.kv))
    if event.HasField("prev_kv"):
        fields.append(b'"prev_kv":' + _flat(event.prev_kv))
    return b"{%b}" % b",".join(fields)


def _flat(message: kv_pb2.KeyValue | rpc_pb2.ResponseHeader) -> bytes:
    """Encode a message whose fields are all bytes or 64-bit integers, which need no escaping."""
    fields = [
        b'"%b":"%b"'
        % (field.name.encode(), b2a_base64(value, newline=False) if type(value) is bytes else b"%d" % value)
        for field, value in message.ListFields()
    ]
    return b"{%b}" % b",".join(fields)
