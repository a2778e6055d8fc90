"""The network between members and clients."""

import contextlib
from collections.abc import Callable, Collection, Iterable
from typing import Protocol

from raftkv.testing.addresses import Address, Ports, reserved_ports
from raftkv.testing.process import MemberProcess

CLIENTS = "clients"
"""Stands for all clients where a fault of the network expects a member."""
MEMBERS = "members"
"""Stands for every member in a link, including those that are added later."""

type Link = tuple[str, str]
"""One direction between two parties: the names of the source and the target, or `MEMBERS` or `CLIENTS`."""
type Undo = Callable[[], None]


type MemberFactory = Callable[[Address], MemberProcess]


class NetworkLayout(Protocol):
    """Gives members their addresses."""

    def attach(self, name: str, create: MemberFactory) -> MemberProcess:
        """Call `create` with the address of a new member, and return its result."""

    def close(self) -> None:
        """Remove the network, in any state. The members must have exited."""


class Links(NetworkLayout, Protocol):
    """A network with faults. Faults may overlap, and each returns a function that ends only that fault."""

    def cut(self, links: Collection[Link]) -> Undo:
        """Let nothing pass these links."""

    def lose_packets(self, probability: float) -> Undo:
        """Lose packets on all links."""


class Loopback:
    """A `NetworkLayout` in which members connect to each other directly.

    The first members get the given `ports`, and any further members get free ports.
    """

    def __init__(self, ports: Iterable[Ports] = ()) -> None:
        self._given = iter(ports)
        self._reservations = contextlib.ExitStack()

    def attach(self, name: str, create: MemberFactory) -> MemberProcess:
        return create(Address(next(self._given, None) or self._reservations.enter_context(reserved_ports())))

    def close(self) -> None:
        self._reservations.close()
