"""Looking up the host names of other members.

A lookup can take longer than the call that needs it: each name server that is down adds 5 s. It therefore has only the
time limits of the system's resolver, and continues when its caller gives up. Its result then serves the next caller.
"""

import asyncio
import contextlib
import socket
import threading
from concurrent.futures import Future
from ipaddress import ip_address

REFRESH_SECONDS = 0.2
"""Time to wait for a lookup before the addresses from the previous one are used."""


class Resolver:
    """Resolves the host names of members, with at most one lookup per name at a time.

    A name is looked up again for every connection, because members move.
    """

    def __init__(self) -> None:
        self._lookups: dict[str, asyncio.Future[list[str]]] = {}
        """Lookups in progress."""
        self._previous: dict[str, list[str]] = {}
        """Result of the last lookup of each name, if it succeeded."""

    async def addresses(self, host: str) -> list[str]:
        """Return the addresses of a host name or an address. Errors are those of `look_up`."""
        with contextlib.suppress(ValueError):
            ip_address(host)
            return [host]
        lookup = self._lookups.get(host)
        if lookup is None:
            lookup = self._lookups[host] = look_up(host)
            lookup.add_done_callback(lambda done: self._record(host, done))
        previous = self._previous.get(host, [])
        await asyncio.wait((lookup,), timeout=REFRESH_SECONDS if previous else None)
        return lookup.result() if lookup.done() else previous

    def _record(self, host: str, lookup: asyncio.Future[list[str]]) -> None:
        del self._lookups[host]
        self._previous[host] = [] if lookup.exception() else lookup.result()


def look_up(host: str) -> asyncio.Future[list[str]]:
    """Start a lookup, whose result is at least one address. It fails with OSError if the name does not resolve, and
    with UnicodeError if a label is empty or too long."""
    found: Future[list[str]] = Future()
    found.set_running_or_notify_cancel()

    def work() -> None:
        try:
            entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            # Unlike the first item of a socket address, this text includes the zone of a link-local address.
            names = [socket.getnameinfo(address, socket.NI_NUMERICHOST) for *_, address in entries]
            found.set_result([numeric_host for numeric_host, _ in names])
        except Exception as error:
            found.set_exception(error)

    # Each lookup gets a daemon thread. In a pool, slow lookups would delay each other, unrelated work and the exit of
    # the process.
    threading.Thread(target=work, name="lookup", daemon=True).start()
    return asyncio.wrap_future(found)
