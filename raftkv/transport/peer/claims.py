"""Claims: a member tells the others which address its host name has now (docs/decisions/0041).

A replaced pod keeps its name and gets a new address, but DNS caches give the old one for a while. The pod reads the new
one from its `/etc/hosts`, which the kubelet writes. A clone of a virtual machine may have such a line too, so claims
need --peer-address-claims. `raftkv.transport.peer.routes` decides whether a claim is used.
"""

import contextlib
import socket
import time
from collections.abc import Iterable, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

HEADER = "x-raftkv-claims"
HOSTS_FILE = Path("/etc/hosts")
CLAIM_SECONDS = 120.0
"""Lifetime of a claim, from the start of its member. It covers several layers of DNS caches of 30 s each."""

_MAX_HOST_LENGTH = 254
_WILDCARDS = frozenset({"", "0.0.0.0", "::"})


class Claim(NamedTuple):
    """A statement that the member with the peer URL `host:port` listens at an IP address."""

    host: str
    port: int
    address: str
    started: int
    """Time at which that member started (milliseconds since 1970, on its own clock). The later of two claims wins."""

    @property
    def target(self) -> tuple[str, int]:
        """The host name and the port."""
        return self.host, self.port

    def is_current(self) -> bool:
        """Return whether the claim has not expired. If the clocks differ by more than its lifetime, it never counts."""
        return abs(time.time() - self.started / 1000) < CLAIM_SECONDS


def encode(claims: Iterable[Claim]) -> str:
    """Return the value of `HEADER`.

    >>> encode([Claim("a.peers", 2380, "10.0.0.7", 1700000000000)])
    'a.peers 2380 10.0.0.7 1700000000000'
    """
    return ",".join(" ".join(map(str, claim)) for claim in claims)


def decode(value: bytes) -> list[Claim]:
    """Return the claims in a value of `HEADER`, without the malformed ones."""
    claims = []
    for item in value.split(b","):
        with contextlib.suppress(ValueError):
            host, port, address, started = item.decode("ascii").split(" ")
            if len(host) <= _MAX_HOST_LENGTH and 0 < int(port) < 1 << 16 and len(started) <= 16 and "%" not in address:
                claims.append(Claim(host, int(port), str(ip_address(address)), int(started)))
    return claims


def own_claims(advertised_urls: Sequence[str], listen_urls: Sequence[str]) -> list[Claim]:
    """Return a claim for each advertised name that `HOSTS_FILE` gives to an address at which this member listens.

    The name must match in full: without its search domain, `etcd-0.etcd` could be a pod in any namespace. The system's
    resolver is not asked, because some of its modules map the machine's host name to its own addresses.
    """
    try:
        text = HOSTS_FILE.read_text(encoding="ascii", errors="replace")
    except OSError:
        return []
    lines = [words for line in text.lower().splitlines() if (words := line.partition("#")[0].split())]
    started = int(time.time() * 1000)
    claims = []
    for url in map(urlsplit, advertised_urls):
        host, port = url.hostname or "", url.port or 0
        bound = {listen.hostname or "" for listen in map(urlsplit, listen_urls) if listen.port == port}
        listed = (address for address, *names in lines if host.removesuffix(".") in names)
        if address := next((address for address in listed if _listens_at(address, bound)), None):
            claims.append(Claim(host, port, address, started))
    return claims


def _listens_at(address: str, bound: set[str]) -> bool:
    """Return whether other machines reach, at `address`, a port that is bound to the hosts in `bound`."""
    try:
        parsed = ip_address(address)
        with socket.socket(family(address)) as local:
            local.bind((address, 0))
    except (OSError, ValueError):
        return False
    # Debian lists every machine's name at 127.0.1.1.
    by_wildcard = bool(bound & _WILDCARDS) and not parsed.is_loopback
    return address not in _WILDCARDS and (address in bound or by_wildcard)


def family(address: str) -> socket.AddressFamily:
    """Return the family of an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET
