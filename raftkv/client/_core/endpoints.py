"""Parsing of endpoints. A target is an endpoint in normal form: host:port, https://host:port or unix:path."""

import contextlib
import csv
import io
import re
from collections.abc import Iterable, Sequence

from raftkv.pb import rpc_pb2
from raftkv.protocol.literals import without_controls
from raftkv.system.text import decode

HTTPS = "https://"
RELAY_MARK = "#member="
"""Separates an endpoint from the ID of another member, to which it passes calls on."""


def split_endpoints(text: str) -> list[str]:
    r"""Return the endpoints in a list. As in etcdctl, it is CSV, but it may have several lines.

    >>> split_endpoints('\ufeff"a:1", b:2\r\n\r\nc:3,\r\n')
    ['a:1', 'b:2', 'c:3']

    Raises:
        ValueError: it has a stray quote or a control character, or is in another encoding. The message repeats no
            part of it.
    """
    try:
        rows = list(csv.reader(io.StringIO(_decoded(text), newline=""), skipinitialspace=True, strict=True))
    except csv.Error as error:
        raise ValueError(f"the list of endpoints is not CSV ({error}): write HOST:PORT,HOST:PORT") from None
    return _trimmed(endpoint for row in rows for endpoint in row)


def _decoded(text: str) -> str:
    # Text such as "$(cat FILE)" still has the marks of its file. The path of a socket may have any bytes.
    return decode(text.encode(errors="surrogateescape"), "the list of endpoints", any_bytes=True)


def _trimmed(endpoints: Iterable[str]) -> list[str]:
    try:
        return [without_controls(endpoint) for endpoint in map(str.strip, endpoints) if endpoint]
    except ValueError as error:
        raise ValueError(f"an endpoint is not valid: {error}") from None


def split_relayed(endpoint: str) -> tuple[str, int]:
    """Return the endpoint to connect to, and the ID of the member that it passes calls to; 0: none.

    >>> split_relayed("unix:a.sock#member=1f"), split_relayed("a:1")
    (('unix:a.sock', 31), ('a:1', 0))
    """
    found = re.fullmatch(f"(.+){RELAY_MARK}([0-9a-f]{{1,16}})", endpoint)
    return (found[1], int(found[2], 16)) if found else (endpoint, 0)


def with_scheme(target: str) -> str:
    """Return a target with its scheme, because a client with TLS settings treats a bare host:port as https://."""
    return target if target.startswith((HTTPS, "http://", "unix:")) else f"http://{target}"


def have_credentials(endpoints: Iterable[str]) -> bool:
    """Return whether any endpoint has a user or a password."""
    return any("@" in endpoint and not endpoint.strip().startswith("unix:") for endpoint in endpoints)


def _refuse_credentials(endpoints: Iterable[str]) -> None:
    """Check that no endpoint has a user or a password. Check a whole list first, because a password may have a comma.

    Raises:
        ValueError: one has. The message repeats no part of it.
    """
    if have_credentials(endpoints):
        raise ValueError(
            "an endpoint contains credentials (USER:PASSWORD@): remove them, and give the user and the password "
            "separately, for example in ETCDCTL_USER and ETCDCTL_PASSWORD"
        )


def target(endpoint: str, *, tls: bool = False) -> str:
    """Return an endpoint as host:port, https://host:port or unix:path. With `tls`, host:port means https.

    As in etcd's client, an empty host and `[::]` are the local machine, and only a URL's scheme, host and port count.

    Raises:
        ValueError: it has no port, has credentials, or asks for TLS on a Unix socket.
    """
    _refuse_credentials([endpoint])
    if RELAY_MARK in endpoint:
        raise ValueError(
            f"endpoint {endpoint} leads through another member, which relays only checks and maintenance: "
            "use the member's own endpoint, on its machine"
        )
    if endpoint.startswith("unixs:"):
        raise ValueError(f"endpoint {endpoint}: TLS on Unix sockets is not supported, use https://")
    if endpoint.startswith("unix:"):
        # gRPC does not accept unix://path for a relative path, but etcd does.
        return "unix:" + endpoint.removeprefix("unix:").removeprefix("//")
    scheme, separator, address = endpoint.partition("://")
    # Otherwise the rest of a list could pass as the path of its first URL, which is ignored. gRPC reads its own lists.
    is_list = "," in endpoint and not endpoint.startswith(("ipv4:", "ipv6:"))
    if is_list or re.search(r"""[\s;"']""", endpoint) or "://" in address:
        raise ValueError(
            f"endpoint {endpoint!r} is not valid: separate endpoints with commas, and put no quotes around the list"
        )
    if not separator:
        scheme, address = "https" if tls else "http", endpoint.rstrip("/")
    if scheme.lower() not in ("http", "https") or (not separator and "/" in address):
        raise ValueError(f"endpoint {endpoint} is not valid: write host:port, http://host:port or https://host:port")
    if separator:
        # The zone of an IPv6 address is escaped in a URL (RFC 6874).
        address = re.split("[/?#]", address)[0].replace("%25", "%")
    host, colon, port = address.rpartition(":")
    if not colon or not (port.isascii() and port.isdecimal()):
        raise ValueError(f"endpoint {endpoint} has no port: write host:port or http://host:port")
    if not 0 < int(port) < 1 << 16:
        raise ValueError(f"endpoint {endpoint} is not valid: a port must be between 1 and 65535")
    if host.startswith("[") and host.endswith("]") and ":" not in host:
        # Go accepts brackets around any host, but gRPC only around an IPv6 address.
        host = host[1:-1]
    if host in ("", "[::]"):
        host = "localhost"
    return f"{HTTPS if scheme.lower() == 'https' else ''}{host}:{port}"


def targets(endpoints: str | Iterable[str], *, tls: bool = False) -> list[str]:
    """Return the targets of one endpoint, of a list for `split_endpoints`, or of several, without duplicates.

    Raises:
        TypeError: an endpoint is not text.
        ValueError: there is none, or one is not valid.
    """
    endpoints = split_endpoints(endpoints) if isinstance(endpoints, str) else list(endpoints)
    if wrong := [endpoint for endpoint in endpoints if not isinstance(endpoint, str)]:
        raise TypeError(f'an endpoint must be a str, such as "localhost:2379", not {wrong[0]!r}')
    _refuse_credentials(endpoints)
    found = [target(endpoint, tls=tls) for endpoint in _trimmed(map(_decoded, endpoints))]
    if not found:
        raise ValueError("no endpoints given")
    return list(dict.fromkeys(found))


def member_targets(members: Iterable[rpc_pb2.Member], given: Sequence[str]) -> list[str]:
    """Return the targets that the voting members advertise, as far as they fit the `given` ones.

    If a given target uses TLS, all must. The loopback address of a remote member could belong to another cluster here.
    """
    tls, local = any(one.startswith(HTTPS) for one in given), any(map(is_local, given))
    found = []
    for url in (url for member in members if not member.isLearner for url in member.clientURLs):
        with contextlib.suppress(ValueError):
            found.append(target(url))
    return [one for one in found if (one.startswith(HTTPS) or not tls) and (local or not is_local(one))]


def is_local(target: str) -> bool:
    """Return whether a target leads to the machine of whichever client uses it."""
    return bool(re.match(r"(unix|localhost|\[::1\]|0\.0\.0\.0|127\.[\d.]+):", target.removeprefix(HTTPS)))
