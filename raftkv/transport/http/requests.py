"""The head of a request, and the decoding and validation of HTTP/2's request headers."""

import asyncio
import hashlib
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import unquote

from raftkv.load.accounts import Account
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.hpack import ENTRY_BYTES, Decoder
from raftkv.transport.http.tls import common_name

MAX_HEADER_BYTES: Final = 256 << 10
"""Maximum size of a request's headers. Each counts 32 bytes more than its name and value, as in HTTP/2."""
SMALL_HEADER_BYTES: Final = 2 << 10
"""Maximum size of headers that do not count as bytes in flight. Those of ordinary calls fit, including a token."""

HEADER_COPIES: Final = 3
"""Memory of decoded headers, as a multiple of their size. A call has `headers`, `fields` and its metadata."""
MAX_CACHE_BYTES: Final = 64 << 10
"""Memory of a connection's decoded headers, at which they are forgotten."""
UNIX_SOCKET: Final = "unix:"
"""The identity of a connection to a Unix socket, which the file system has admitted."""

_REQUEST_BYTES: Final = 1 << 10
_CACHED_BLOCK_BYTES: Final = 512
_FORBIDDEN: Final = frozenset((b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"))
_PSEUDO: Final = frozenset((b":method", b":scheme", b":path", b":authority"))
_NAME: Final = re.compile(rb"[a-z0-9!#$%&'*+.^_`|~-]+")
_NO_VALUE: Final = re.compile(rb"[\0\r\n]")
_NAME_BYTES: Final = 1 << 10
_LENGTH_DIGITS: Final = 18


class ConnectionInfo(NamedTuple):
    """What all requests of a connection have in common."""

    account: Account
    client: tuple[str, int] | None = None
    server: tuple[str, int] | None = None
    """The hosts and ports of both ends, if known."""
    certificate_user: str = ""
    """The user named by the client's certificate, or an empty string."""
    identity: str = ""
    """What the connection has proved: `UNIX_SOCKET`, or else its certificate's user, even for the JSON gateway."""
    certificate_hash: bytes = b""
    """SHA-256 of the client's certificate; empty if it has none."""
    certificate_name: str = ""
    """Its common name, whether or not the port has users."""


class Request:
    """A request without its body. Requests with the same headers share one, so do not change it."""

    __slots__ = ("connection", "fields", "headers", "method", "path", "query")

    def __init__(
        self, connection: ConnectionInfo, method: str, path: str, query: bytes, headers: list[tuple[bytes, bytes]]
    ) -> None:
        """Describe a request.

        Args:
            path: the decoded path.
            query: the percent-encoded query.
            headers: pairs of a lower-case name and a value, without pseudo-headers.
        """
        self.connection = connection
        self.method = method
        self.path = path
        self.query = query
        self.headers = headers
        self.fields = dict(headers)
        """The values of the headers by name. Of a repeated name, the last one applies."""


class DecodedBlock(NamedTuple):
    """The header block of an HTTP/2 request."""

    request: Request
    content_length: int | None
    """Announced size of the body."""
    header_bytes: int
    """Size of the headers, as `MAX_HEADER_BYTES` counts it."""


class HeaderReader:
    """Decodes the header blocks of one connection, with a cache.

    Clients often send identical blocks. These have the same meaning as long as the dynamic table has not changed. A
    ProtocolError means that a block cannot be decoded and the connection must end.
    """

    def __init__(self, connection: ConnectionInfo) -> None:
        self._connection = connection
        self._decoder = Decoder(MAX_HEADER_BYTES)
        self._cache: dict[bytes, DecodedBlock] = {}
        self._without_timeout: dict[Headers, DecodedBlock] = {}
        self._cached_bytes = 0
        self._counted_bytes = 0
        """Highest `_cached_bytes` so far."""

    def request(self, block: bytes) -> DecodedBlock | None:
        """Decode the header block of a request. Return None if it is malformed (RFC 9113, section 8.1.1)."""
        found = self._cache.get(block)
        if found is None:
            version = self._decoder.version
            found = self._parse(self._headers(block))
            small = len(block) < _CACHED_BLOCK_BYTES
            if found is not None and small and self._decoder.version == version and self._make_room(found):
                self._cache[block] = found
        return found

    def _parse(self, headers: list[tuple[bytes, bytes]]) -> DecodedBlock | None:
        """Validate decoded headers, and return their request; None if they are malformed.

        Results are cached without `grpc-timeout`, which is usually all that differs between calls of one method.
        """
        at = len(headers) - 1
        while at >= 0 and headers[at][0] != b"grpc-timeout":
            at -= 1
        if at < len(_PSEUDO) or not headers[at][1].isalnum():
            return _request(headers, self._connection)
        others = tuple(headers[:at] + headers[at + 1 :])
        found = self._without_timeout.get(others)
        if found is None:
            found = _request(others, self._connection)
            if found is None:
                return None
            if self._make_room(found):
                self._without_timeout[others] = found
        same = found.request
        request = Request(self._connection, same.method, same.path, same.query, [*same.headers, headers[at]])
        return DecodedBlock(request, found.content_length, found.header_bytes + _size(headers[at][0], headers[at][1]))

    def _make_room(self, decoded: DecodedBlock) -> bool:
        """Count a request that is about to be cached. Return False if it is too large for that."""
        if decoded.header_bytes > SMALL_HEADER_BYTES:
            return False
        size = _memory(decoded)
        if self._cached_bytes + size > MAX_CACHE_BYTES:
            self._cache.clear()
            self._without_timeout.clear()
            self._cached_bytes = 0
        self._cached_bytes += size
        if self._cached_bytes > self._counted_bytes:
            self._connection.account.count_fixed(self._cached_bytes - self._counted_bytes)
            self._counted_bytes = self._cached_bytes
        return True

    def trailers(self, block: bytes) -> bool:
        """Decode the trailers of a request, and return whether they are valid."""
        headers = self._headers(block)
        return all(name[:1] != b":" and _is_field(name, value) for name, value in headers)

    def _headers(self, block: bytes) -> list[tuple[bytes, bytes]]:
        version = self._decoder.version
        headers = self._decoder.decode(block)
        if self._decoder.version != version and self._cache:
            self._cached_bytes -= sum(map(_memory, self._cache.values()))
            self._cache.clear()
        return headers


def _request(headers: Iterable[tuple[bytes, bytes]], connection: ConnectionInfo) -> DecodedBlock | None:
    pseudo: dict[bytes, bytes] = {}
    regular: list[tuple[bytes, bytes]] = []
    lengths = set()
    size = 0
    for name, value in headers:
        size += _size(name, value)
        if name[:1] == b":":
            if regular or name in pseudo or name not in _PSEUDO:
                return None
            pseudo[name] = value
        elif not _is_field(name, value):
            return None
        elif name != b"host" or b":authority" not in pseudo:
            regular.append((name, value))
            if name == b"content-length":
                lengths.add(value)
    method, scheme, target = (pseudo.get(name, b"") for name in (b":method", b":scheme", b":path"))
    if not method or not scheme or not target.startswith((b"/", b"*")) or _NO_VALUE.search(b"".join(pseudo.values())):
        return None
    if len(lengths) > 1 or any(not length.isdigit() or len(length) > _LENGTH_DIGITS for length in lengths):
        return None
    if b":authority" in pseudo:
        regular.insert(0, (b"host", pseudo[b":authority"]))
    path, query = split_target(target)
    request = Request(connection, method.decode("latin-1"), path, query, regular)
    return DecodedBlock(request, int(lengths.pop()) if lengths else None, size)


def _memory(decoded: DecodedBlock) -> int:
    return _REQUEST_BYTES + HEADER_COPIES * decoded.header_bytes


def _size(name: bytes, value: bytes) -> int:
    return len(name) + len(value) + ENTRY_BYTES


def _is_field(name: bytes, value: bytes) -> bool:
    if len(name) > _NAME_BYTES or not _is_name(name) or (name == b"te" and value != b"trailers"):
        return False
    return value.isalnum() or not (_NO_VALUE.search(value) or value[:1].isspace() or value[-1:].isspace())


@lru_cache(maxsize=1024)
def _is_name(name: bytes) -> bool:
    return name not in _FORBIDDEN and _NAME.fullmatch(name) is not None


def connection_info(transport: asyncio.BaseTransport, user: str, account: Account) -> ConnectionInfo:
    """Describe an accepted connection, whose client certificate names `user`."""
    client, server = address_of(transport, "peername"), address_of(transport, "sockname")
    # A TCP connection that has been reset may lack addresses too, but only a Unix socket has a path.
    identity = UNIX_SOCKET if isinstance(transport.get_extra_info("sockname"), str | bytes) else user
    tls = transport.get_extra_info("ssl_object")
    certificate = None if tls is None else tls.getpeercert(True)
    if not certificate:
        return ConnectionInfo(account, client, server, user, identity)
    name = user or common_name(tls.getpeercert())
    return ConnectionInfo(account, client, server, user, identity, hashlib.sha256(certificate).digest(), name)


def address_of(transport: asyncio.BaseTransport, which: str) -> tuple[str, int] | None:
    """Return the address and port of `peername` or `sockname`; None if there is none, as for Unix sockets."""
    name = transport.get_extra_info(which)
    if not isinstance(name, tuple):
        return None
    # A socket for both IP versions reports IPv4 addresses in their mapped form.
    host: str = name[0]
    return (host.removeprefix("::ffff:") if "." in host else host), name[1]


def split_target(target: bytes) -> tuple[str, bytes]:
    """Return the decoded path and the encoded query of a request target."""
    path, _, query = target.partition(b"?")
    return unquote(path.decode("latin-1")), query
