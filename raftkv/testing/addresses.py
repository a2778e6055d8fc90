"""The addresses of members, and the flags that follow from them."""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from raftkv.system import sockets

LOOPBACK = "127.0.0.1"


class Ports(NamedTuple):
    """The TCP ports of a member."""

    client: int
    peer: int


@dataclass(frozen=True)
class Address:
    """Where a member listens, and how others reach it."""

    ports: Ports
    host: str = LOOPBACK
    proxies: Ports | None = None
    """Ports of the proxies on the same host that the member advertises instead of its own."""
    prefix: tuple[str, ...] = ()
    """Command that executes the member where `host` exists, such as `ip netns exec NAME`."""
    on_start: Callable[[int], None] | None = None
    """Receives the ID of each new process of the member, by which proxies recognise its connections."""

    @property
    def advertised(self) -> Ports:
        """The ports to which clients and other members connect."""
        return self.proxies or self.ports

    def flags(self, *, client_tls: bool = False, peer_tls: bool = False) -> list[str]:
        """Return the flags with the URLs of this address. raftkv and etcd both accept them."""
        client, peer = (f"{'https' if tls else 'http'}://{self.host}" for tls in (client_tls, peer_tls))
        return [
            *("--listen-client-urls", f"{client}:{self.ports.client}"),
            *("--advertise-client-urls", f"{client}:{self.advertised.client}"),
            *("--listen-peer-urls", f"{peer}:{self.ports.peer}"),
            *("--initial-advertise-peer-urls", f"{peer}:{self.advertised.peer}"),
        ]


@contextlib.contextmanager
def reserved_ports() -> Iterator[Ports]:
    """Reserve two free ports on loopback until the end of the block, so that a member finds them free at each start."""
    with sockets.reserve_port() as client, sockets.reserve_port() as peer:
        yield Ports(client.getsockname()[1], peer.getsockname()[1])
