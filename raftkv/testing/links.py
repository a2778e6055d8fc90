"""The interface of the network between members and clients."""

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Protocol

from raftkv.testing.process import MemberProcess

CLIENTS = "clients"
"""Stands for all clients where a fault of the network expects a member."""
MEMBERS = "members"
"""Stands for every member in a link, including those that are added later."""

Link = tuple[str, str]
"""One direction between two parties: the names of the source and the target, or `MEMBERS` or `CLIENTS`."""
Undo = Callable[[], None]


class Links(Protocol):
    """Connects members and clients. Faults may overlap, and each returns a function that ends only that fault."""

    def attach(self, name: str, directory: Path) -> MemberProcess:
        """Return a process on this network that has not started yet."""

    def cut(self, links: Collection[Link]) -> Undo:
        """Let nothing pass these links."""

    def lose_packets(self, probability: float) -> Undo:
        """Lose packets on all links."""

    def close(self) -> None:
        """Remove the network, in any state. The members must have exited."""
