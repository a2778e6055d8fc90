"""Decide what happens to each gRPC call while the server drains its clients (`raftkv.transport.http.drain`)."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from raftkv.protocol.status import StatusError
from raftkv.transport.grpc.app import is_grpc
from raftkv.transport.grpc.framing import PREFIX_BYTES, Deframer, percent_encode
from raftkv.transport.grpc.responses import HEADERS, send_status
from raftkv.transport.http.drain import MAX_UNDECIDED_BYTES, DrainAction
from raftkv.transport.http.frames import header_block
from raftkv.transport.http.stream import Stream

Headers = Mapping[bytes, bytes]
Rule = bool | Callable[[bytes], bool]
"""Whether a call is served, or a function that decides this from its request message."""
Serves = Callable[[str, Headers], Rule]
"""Returns the rule for the path and headers of a call."""
Refuses = Callable[[str, Headers], StatusError | None]
"""Given the path and headers of a call that a GOAWAY is about to exclude, returns a status to end it with, or None."""


@dataclass(frozen=True, slots=True)
class GrpcDrainPolicy:
    """The `DrainPolicy` for gRPC: it drains the calls that `serves` rejects. Other HTTP requests are always served."""

    reason: str
    """The debug data of GOAWAY frames."""
    serves: Serves
    refuses: Refuses
    refusal: Callable[[], StatusError]
    """Returns the status for a client that fails over by itself."""
    count: Callable[[], None]
    """Called for each call that is drained."""

    def decide(self, request: Stream, fails_over: bool) -> DrainAction:
        """Decide on a request that has not started. If its client `fails_over`, a drained call gets `refusal`."""
        headers = dict(request.scope["headers"])
        if not is_grpc(headers.get(b"content-type", b"")):
            return DrainAction.SERVE
        rule = self.serves(request.scope["path"], headers)
        if callable(rule) and not request.request_ended and request.unread_bytes < MAX_UNDECIDED_BYTES:
            return DrainAction.UNDECIDED
        error = self._error(rule, lambda: _message(request.body, headers.get(b"grpc-encoding", b"")))
        if error is None:
            return DrainAction.SERVE
        if not fails_over:
            return DrainAction.EXCLUDE
        request.run(send_status(request.send, error, started=False))
        return DrainAction.ANSWERED

    def before_exclusion(self, request: Stream) -> None:
        """End a call that has not started, if `refuses` has a status for it."""
        if error := self.refuses(request.scope["path"], dict(request.scope["headers"])):
            status = ((b"grpc-status", b"%d" % error.code), (b"grpc-message", percent_encode(error.message)))
            request.try_respond(header_block(((b":status", b"200"), *HEADERS)), b"", header_block(status))

    def error_for(self, path: str, headers: Headers, message: Callable[[], bytes]) -> StatusError | None:
        """Return the error for a call that came through a gateway; None if it is served.

        `message` returns the encoded request, and is called only if the decision depends on it.
        """
        return self._error(self.serves(path, headers), message)

    def _error(self, rule: Rule, message: Callable[[], bytes | None]) -> StatusError | None:
        """Apply a rule to a call, and count the call if it is drained. The message is read only if it is needed."""
        if isinstance(rule, bool):
            served = rule
        else:
            encoded = message()
            served = encoded is not None and rule(encoded)
        if served:
            return None
        self.count()
        return self.refusal()


def _message(body: bytes, encoding: bytes) -> bytes | None:
    """Return the first message of a body; None if it is missing, malformed or too large."""
    size = PREFIX_BYTES + int.from_bytes(body[1:PREFIX_BYTES], "big")
    try:
        return next(iter(Deframer(encoding, MAX_UNDECIDED_BYTES).feed(body[:size])), None)
    except StatusError:
        return None
