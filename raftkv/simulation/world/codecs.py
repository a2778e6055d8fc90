"""How a simulated client encodes a call, as gRPC or as JSON. It decodes the response as strictly as real clients do.

Every method raises `Violation` (I61) for a response that grpc-go or Go's HTTP client would reject.
"""

import json
import struct
import warnings
from collections.abc import Iterable
from typing import Any, Protocol
from urllib.parse import unquote

from google.protobuf import json_format

from raftkv.protocol.status import Code
from raftkv.server.gateway.json_paths import gateway_paths, json_routes
from raftkv.testing.checkers.violation import Violation
from raftkv.transport.grpc.framing import Deframer

type Fields = dict[bytes, bytes]
type Status = tuple[int | None, str]
"""A gRPC status and its message, or None and a reason if there was no response."""

_PREFIX = struct.Struct(">BI")
_MAX_BYTES = 1 << 30
_HTTP_STATUS = {Code.INVALID_ARGUMENT: 400, Code.OUT_OF_RANGE: 400, Code.NOT_FOUND: 404, Code.UNAVAILABLE: 503}
"""The statuses by which clients of the gateway tell the common errors apart."""


class Codec(Protocol):
    """The format of one call."""

    target: str
    """The path of the request."""
    content_type: str

    def encode(self, message: bytes) -> bytes:
        """Return the part of the request's body that carries an encoded message."""

    def begin(self, headers: Fields) -> None:
        """Take the headers of the response."""

    def feed(self, data: bytes, last: bool) -> Iterable[bytes]:
        """Take a part of the response's body, and return the encoded messages that it completes."""

    def end(self, trailers: Fields | None) -> Status:
        """Return the status of a complete response. If it is a single header block, that counts as trailers too."""


def require(condition: object, path: str, problem: str) -> None:
    """Raise Violation unless a condition on the response to a call holds."""
    if not condition:
        raise Violation(f"I61 responses: {path} {problem}")


class GrpcCodec:
    """gRPC's PROTOCOL-HTTP2.md."""

    def __init__(self, path: str) -> None:
        self.target = path
        self.content_type = "application/grpc"
        self._deframer = Deframer(b"", _MAX_BYTES)

    def encode(self, message: bytes) -> bytes:
        return _PREFIX.pack(0, len(message)) + message

    def begin(self, headers: Fields) -> None:
        is_grpc = headers.get(b":status") == b"200" and headers.get(b"content-type") == b"application/grpc"
        require(is_grpc, self.target, f"begins with {headers}")

    def feed(self, data: bytes, last: bool) -> Iterable[bytes]:
        return self._deframer.feed(data)

    def end(self, trailers: Fields | None) -> Status:
        status = trailers or {}
        code = status.get(b"grpc-status", b"")
        require(code.isdigit() and int(code) < len(Code), self.target, f"ends without a status: {trailers}")
        require(int(code) or not self._deframer.waiting_bytes, self.target, "ends inside a message")
        return int(code), unquote(status.get(b"grpc-message", b"").decode("latin-1"))


class JsonCodec:
    """The JSON gateway. It uses protobuf's own mapping to JSON, and not the gateway's."""

    def __init__(self, path: str) -> None:
        self.target = min(gateway_paths([path]))
        self.content_type = "application/json"
        self._route = json_routes()[self.target]
        self._headers: Fields = {}
        self._body_bytes = 0
        self._unparsed = b""
        self._status: Status | None = None

    def encode(self, message: bytes) -> bytes:
        return json_format.MessageToJson(self._route.request.FromString(message), indent=None).encode()

    def begin(self, headers: Fields) -> None:
        self._headers = headers
        if (headers.get(b":status"), headers.get(b"content-length")) == (b"503", b"0"):
            self._status = None, "the member has no memory for the request"
        else:
            require(headers.get(b"content-type") == b"application/json", self.target, f"begins with {headers}")

    def feed(self, data: bytes, last: bool) -> Iterable[bytes]:
        is_first = not self._body_bytes
        self._body_bytes += len(data)
        self._unparsed += data
        if self._route.response_streams:
            *objects, self._unparsed = self._unparsed.split(b"\n")
        elif last and self._unparsed:
            objects, self._unparsed = [self._unparsed], b""
        else:
            return []
        messages: list[bytes] = []
        for text in objects:
            require(self._status is None, self.target, "continues after its error")
            try:
                messages += self._parse(json.loads(text), is_first and not messages)
            except (ValueError, KeyError, json_format.ParseError) as error:
                require(False, self.target, f"returns {text[:200]!r}: {error!r}")
        return messages

    def _parse(self, value: Any, is_first: bool) -> list[bytes]:
        """Return the message in a JSON object, or note its error. The first object determines the HTTP status."""
        streams, http_status = self._route.response_streams, int(self._headers[b":status"])
        if http_status == 200 and "error" not in value:
            # protobuf 7.37 decodes all base64 as the URL-safe kind, of which Python 3.15 warns.
            with warnings.catch_warnings(action="ignore", category=FutureWarning):
                response = json_format.ParseDict(value["result"] if streams else value, self._route.response())
            return [response.SerializeToString()]
        error = value["error"] if streams else value
        self._status = Code(error["code"]), error["message"]
        if is_first or not streams:
            fits = http_status >= 400 and http_status == _HTTP_STATUS.get(error["code"], http_status)
            require(fits, self.target, f"has the HTTP status {http_status} for {error}")
        return []

    def end(self, trailers: Fields | None) -> Status:
        length = int(self._headers.get(b"content-length", self._body_bytes))
        require(length == self._body_bytes, self.target, f"has {self._body_bytes} bytes instead of {length}")
        require(not self._unparsed, self.target, "ends inside a line")
        require(self._status or self._headers[b":status"] == b"200", self.target, f"has no error, but {self._headers}")
        return self._status or (Code.OK, "")
