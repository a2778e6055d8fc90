"""Converts a response that many calls share to JSON once (raftkv/replica/reads/shared_ranges.py)."""

import asyncio
from weakref import WeakKeyDictionary

from google.protobuf.message import Message

from raftkv.load.allocations import ResponseAllocation
from raftkv.load.policy import SENT_BYTES_PER_UNIT
from raftkv.load.scheduler import Group
from raftkv.protocol.chunked import CHUNK_BYTES
from raftkv.protocol.shared import SharedBody, SharedMessage
from raftkv.server.gateway.json_messages import transcode


class SharedJson:
    """The JSON of each shared body, for as long as that body exists."""

    def __init__(self, group: Group) -> None:
        self._allocations = WeakKeyDictionary[SharedBody, ResponseAllocation]()
        self._converted = WeakKeyDictionary[SharedBody, asyncio.Future[SharedBody]]()
        self._group = group

    async def convert(self, kind: type[Message], message: SharedMessage) -> SharedMessage:
        """Return the JSON object of a response. Neither its head nor its body may be empty."""
        converted = self._converted.get(message.body)
        if converted is None:
            converted = asyncio.get_running_loop().run_in_executor(None, _fields, kind, message.body)
            self._converted[message.body] = converted
        if converted.done():
            body = converted.result()
        else:
            body = await asyncio.shield(converted)
            # All calls that waited for the conversion continue in the same iteration.
            await self._group.admit(1 + min(body.bytes, CHUNK_BYTES) // SENT_BYTES_PER_UNIT)
        return SharedMessage(transcode(kind, message.head)[:-1] + b",", body)

    def count(self, body: SharedBody, allocation: ResponseAllocation) -> None:
        """Let a call's allocation share the memory of a converted body, which counts while any call sends it."""
        shared = self._allocations.get(body)
        if shared is not None and shared.bytes:
            allocation.join(shared)
            return
        shared = self._allocations[body] = ResponseAllocation(allocation.account)
        shared.share(body.bytes)
        allocation.join(shared)
        shared.release()


def _fields(kind: type[Message], body: SharedBody) -> SharedBody:
    """Return the JSON object of a body without its opening brace."""
    whole = transcode(kind, b"".join(body.chunks))
    return SharedBody([whole[start : start + CHUNK_BYTES] for start in range(1, len(whole), CHUNK_BYTES)])
