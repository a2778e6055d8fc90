"""Resume a watch after a disconnect, so that no change is missed or repeated. Without I/O.

The revision to resume at advances only after a complete revision. A revision that a broken connection interrupted is
therefore requested again, and events that arrive twice are dropped.
"""

from collections.abc import Sequence

from raftkv import errors
from raftkv.client._results import Header
from raftkv.client.errors import ClientError, Refused, WatchCompacted, typed
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.status import GO_NAMES, Code

_CODES = {name: code for code, name in GO_NAMES.items()}


class ResumePoint:
    """Where a watcher resumes, and which events of a response are new. Without I/O.

    Invariants:
    1. If `next_revision` is not 0, every event below it has been delivered, and none at or above it.
    """

    def __init__(self, request: rpc_pb2.WatchCreateRequest) -> None:
        self._request = request
        self.next_revision = request.start_revision
        self._starts_now = False
        self._fragments: rpc_pb2.WatchResponse | None = None
        """The beginning of a response of which more fragments will follow."""

    def request(self, watch_id: int = 0, known_revision: int = 0) -> rpc_pb2.WatchRequest:
        """Return the request that creates the watcher again, with this ID; 0: the server chooses one.

        `known_revision` is a revision that the server has reached. A watcher that resumes after it starts "now"
        instead, because servers report no progress on a stream while one of its watchers starts in the future.
        """
        self._fragments = None
        self._starts_now = not 0 < self.next_revision <= known_revision
        request = rpc_pb2.WatchCreateRequest()
        request.CopyFrom(self._request)
        request.start_revision = 0 if self._starts_now else self.next_revision
        request.fragment, request.watch_id = True, watch_id
        return rpc_pb2.WatchRequest(create_request=request)

    def started_late(self, revision: int) -> bool:
        """Return whether a watcher that was created at this revision would miss events, and must be created again."""
        return self._starts_now and 0 < self.next_revision <= revision

    def take(self, response: rpc_pb2.WatchResponse) -> rpc_pb2.WatchResponse | None:
        """Return what to deliver after this response: new events of whole revisions, or progress; None: nothing yet.

        Raises:
            WatchCompacted, Refused: the server canceled the watcher.
        """
        if response.canceled:
            raise _cancellation(response)
        if response.created:
            self.next_revision = self.next_revision or response.header.revision + 1
            return None
        if self._fragments is not None:
            # This appends the events without creating a Python object for each.
            self._fragments.MergeFrom(response)
            self._fragments.fragment = response.fragment
            response = self._fragments
        self._fragments = response if response.fragment else None
        if response.fragment:
            return None
        received = response.events
        events: Sequence[kv_pb2.Event] = received
        # Events are in the order of their revisions, so there are repeated ones only if the first is.
        if received and received[0].kv.mod_revision < self.next_revision:
            events = [event for event in received if event.kv.mod_revision >= self.next_revision]
        last = events[-1].kv.mod_revision if events else response.header.revision
        if (received and not events) or last + 1 < self.next_revision:
            return None
        self.next_revision = last + 1
        if len(events) == len(received):
            return response
        return rpc_pb2.WatchResponse(header=response.header, watch_id=response.watch_id, events=events)


def _cancellation(response: rpc_pb2.WatchResponse) -> ClientError:
    if response.compact_revision:
        return WatchCompacted(response.compact_revision, Header.of(response.header))
    reason = response.cancel_reason or errors.WatchCanceled.TEXT
    # etcd puts some errors in the format of grpc-go: "rpc error: code = PermissionDenied desc = ...".
    head, _, reason = reason.rpartition(" desc = ")
    known = (kind.CODE for kind in errors.EtcdError.__subclasses__() if reason == kind.TEXT)
    code = next(known, _CODES.get(head.rpartition("code = ")[2], Code.INVALID_ARGUMENT))
    return typed(Refused, code, reason)
