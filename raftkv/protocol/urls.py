"""The URLs of members, as flags and membership changes accept them."""

from ipaddress import ip_address
from urllib.parse import urlsplit


def url_problem(url: str, *, listen: bool) -> str | None:
    """Return what is wrong with a URL, or None. A listen URL needs an IP address or localhost, as in etcd."""
    # urlsplit silently drops some of these.
    if " " in url or not url.isprintable():
        return f"URL must not contain a space or a control character: {url!r} (separate URLs with commas)"
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        return f"{url} is not a URL: {error}"
    if not url:
        return "no valid URLs given"
    if parts.scheme not in ("http", "https"):
        return f"URL scheme must be http or https: {url} (or unix://PATH, for clients)"
    if port is None:
        return f'URL address does not have the form "host:port": {url}'
    if parts.path or parts.query or parts.fragment:
        return f"URL must not contain a path: {url}"
    if "@" in parts.netloc:
        return f"URL must not contain a user: {url}"
    if not host:
        return None if listen else f'URL must be "host:port" (unexpected empty host ({url}))'
    if listen and host != "localhost":
        try:
            ip_address(host)
        except ValueError:
            return f"expected IP in URL for binding ({url})"
    return None


def is_loopback(host: str) -> bool:
    """Return whether a host is localhost or a loopback address. Other names are not resolved.

    >>> [is_loopback(host) for host in ("localhost", "127.0.0.2", "::1", "[::1]", "0.0.0.0", "localhost.example", "")]
    [True, True, True, True, False, False, False]
    """
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def listen_address(url: str) -> tuple[str, int]:
    """Return the host and port of a valid listen URL. As in etcd, 0.0.0.0 and :: both mean all addresses: no host.

    >>> listen_address("http://[::]:1"), listen_address("https://[fe80::1%25eth0]:2")
    (('', 1), ('fe80::1%eth0', 2))
    """
    parts = urlsplit(url)
    # The zone of an IPv6 address is escaped in a URL (RFC 6874).
    host = (parts.hostname or "").replace("%25", "%")
    return host if host in ("", "localhost") or not ip_address(host).is_unspecified else "", parts.port or 0
