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
Serves = Callable[[str, Headers], bool | Callable[[bytes], bool]]
"""Returns for the path and headers of a call whether it is served, or a function that tells from its message."""
Refuses = Callable[[str, Headers], StatusError | None]
"""Returns for the path and headers of a call the status that it gets instead of a GOAWAY; None: there is none."""


@dataclass(frozen=True, slots=True)
class GrpcDrainPolicy:
    """An `DrainPolicy.screen` that turns gRPC calls away unless they are to be served. Other requests are always
    served."""

    serves: Serves
    refusal: Callable[[], StatusError]
    """Returns the status for a client that fails over by itself."""
    count: Callable[[], None]
    """Called for each call that is turned away."""

    def __call__(self, request: Stream, fails_over: bool) -> DrainAction:
        headers = dict(request.scope["headers"])
        served = not is_grpc(headers.get(b"content-type", b"")) or self.serves(request.scope["path"], headers)
        if not isinstance(served, bool):
            if not request.request_ended and request.unread_bytes < MAX_UNDECIDED_BYTES:
                return DrainAction.UNDECIDED
            message = _message(request.body, headers.get(b"grpc-encoding", b""))
            served = message is not None and served(message)
        if served:
            return DrainAction.SERVE
        self.count()
        if not fails_over:
            return DrainAction.EXCLUDE
        request.run(send_status(request.send, self.refusal(), started=False))
        return DrainAction.ANSWERED


def refuse(refuses: Refuses, request: Stream) -> None:
    """End a call that has not started, if `refuses` has a status for it. This is an `DrainPolicy.refuse`."""
    if error := refuses(request.scope["path"], dict(request.scope["headers"])):
        status = ((b"grpc-status", b"%d" % error.code), (b"grpc-message", percent_encode(error.message)))
        request.try_respond(header_block(((b":status", b"200"), *HEADERS)), b"", header_block(status))


def _message(body: bytes, encoding: bytes) -> bytes | None:
    """Return the first message of a body; None if it is missing, malformed or too large."""
    size = PREFIX_BYTES + int.from_bytes(body[1:PREFIX_BYTES], "big")
    try:
        return next(iter(Deframer(encoding, MAX_UNDECIDED_BYTES).feed(body[:size])), None)
    except StatusError:
        return None
