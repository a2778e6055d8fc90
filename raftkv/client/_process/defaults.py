"""The clients that were created without endpoints, so that a test fixture can move them to its members.

An application often creates its client when it is imported, before any fixture has set the environment. That client
would reach localhost:2379, which may be the developer's own store.
"""

import weakref
from typing import Protocol


class Redirectable(Protocol):
    """What `redirect` needs from each client."""

    def redirect(self, endpoints: str) -> None:
        """Use these endpoints from now on."""


_clients: set[weakref.ref[Redirectable]] = set()


def add(client: Redirectable) -> None:
    """Include a client in `redirect`, for as long as it exists."""
    _clients.add(weakref.ref(client, _clients.discard))


def redirect(endpoints: str) -> None:
    """Move all clients that were created without endpoints to these. Their watches and leases end."""
    for reference in tuple(_clients):
        if (client := reference()) is not None:
            client.redirect(endpoints)
