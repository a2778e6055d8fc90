"""Checks that the responses of a call answer its requests, as etcd's Go client expects (I61).

`raftkv.testing.checkers.responses` compares their keys and revisions with the log.
"""

from collections import Counter
from functools import cache
from typing import Any

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb import rpc_pb2
from raftkv.simulation.world.codecs import require

_KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
_WATCH = "/etcdserverpb.Watch/Watch"
_RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
_WITH_HEADER = ("/etcdserverpb.KV/", "/etcdserverpb.Lease/", _WATCH, "/v3lockpb.")
"""Beginnings of the paths whose responses name their cluster and their member."""
_NO_WATCHER = -1
"""The watch ID of progress for a whole stream, and of a watcher that could not be created."""


@cache
def _method(path: str) -> MethodDescriptor:
    service, _, name = path[1:].partition("/")
    found: MethodDescriptor = rpc_pb2.DESCRIPTOR.pool.FindServiceByName(service).methods_by_name[name]
    return found


class Answers:
    """The requests of one call that wait for responses. Its methods raise `Violation`."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._method = _method(path)
        self._responses = 0
        self._renewals: Counter[int] = Counter()
        """Number of unanswered renewals by lease. A slow one may be overtaken."""
        self._creations = 0
        """Number of unanswered requests to create a watcher."""
        self._watchers: set[int] = set()
        self._has_last_part = False

    def sent(self, message: bytes) -> None:
        """Note an encoded request."""
        if self._path == _KEEP_ALIVE:
            self._renewals[rpc_pb2.LeaseKeepAliveRequest.FromString(message).ID] += 1
        elif self._path == _WATCH:
            self._creations += rpc_pb2.WatchRequest.FromString(message).HasField("create_request")

    def received(self, message: bytes) -> None:
        """Check an encoded response."""
        path, method = self._path, self._method
        self._responses += 1
        require(method.server_streaming or self._responses == 1, path, "responds twice")
        response: Any = GetMessageClass(method.output_type)()
        try:
            response.ParseFromString(message)
        except DecodeError as error:
            require(False, path, f"returns a malformed message: {error}")
        if path == _RANGE_STREAM:
            require(not self._has_last_part, path, "continues after the part with the header")
            response = response.range_response
            self._has_last_part = response.HasField("header")
            if not self._has_last_part:
                require(not (response.more or response.count), path, "has `more` or `count` before its last part")
                return
        if path.startswith(_WITH_HEADER) and hasattr(response, "header"):
            require(response.header.cluster_id and response.header.member_id, path, "does not name its member")
        if path == _KEEP_ALIVE:
            require(self._renewals[response.ID], path, f"confirms lease {response.ID:x}, for which no renewal waits")
            self._renewals[response.ID] -= 1
        elif path == _WATCH:
            self._check_watcher(response)

    def _check_watcher(self, response: rpc_pb2.WatchResponse) -> None:
        watcher = response.watch_id
        if response.created:
            require(self._creations and watcher not in self._watchers, _WATCH, f"creates watcher {watcher} unasked")
            self._creations -= 1
            self._watchers.add(watcher)
        elif response.events or watcher != _NO_WATCHER:
            require(watcher in self._watchers, _WATCH, f"has a response for watcher {watcher}, which does not exist")
        if response.canceled:
            self._watchers.discard(watcher)

    def succeeded(self) -> None:
        """Check a call that has ended with OK."""
        require(self._method.server_streaming or self._responses, self._path, "succeeds without a response")
        require(self._has_last_part or self._path != _RANGE_STREAM, self._path, "succeeds without a header")
        require(not self._renewals.total(), self._path, "succeeds, but leaves renewals unanswered")
