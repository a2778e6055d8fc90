"""Comparing peer URLs at the first start: as in etcd, a host name and its address stand for the same member.

Other code compares URLs as text, so those in the settings are first spelled like those they are compared with.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from urllib.parse import urlsplit

from raftkv.server.config import Config
from raftkv.transport.peer.resolver import look_up

logger = logging.getLogger(__name__)

RESOLVE_SECONDS = 30.0
"""Time to wait for a name that does not resolve yet, as in etcd. The name of a pod appears after its start."""
PAUSE_SECONDS = 1.0

type LookUp = Callable[[str], Awaitable[list[str]]]
"""Returns the addresses of a host name, as `raftkv.transport.peer.resolver.look_up` does."""


async def with_listed_urls(config: Config, resolve: LookUp = look_up) -> Config:
    """Spell --initial-advertise-peer-urls like this member's URLs in --initial-cluster."""
    listed = dict(config.initial_cluster).get(config.name, ())
    own = config.initial_advertise_peer_urls
    spelling = await counterparts(own, listed, RESOLVE_SECONDS, resolve)
    return replace(config, initial_advertise_peer_urls=tuple(spelling.get(url, url) for url in own))


async def counterparts(given: Iterable[str], known: Iterable[str], seconds: float, resolve: LookUp) -> dict[str, str]:
    """Return the known URL with the same scheme, address and port for each given URL that is not known as it is.

    Args:
        given: URLs from the settings.
        known: the URLs that they are compared with.
        seconds: how long to retry host names that do not resolve.
        resolve: returns the addresses of a host name.
    """
    first, second = set(given), set(known)
    ports = {*map(_without_host, first - second)} & {*map(_without_host, second - first)}
    ours = sorted(url for url in first - second if _without_host(url) in ports)
    theirs = sorted(url for url in second - first if _without_host(url) in ports)
    clock = asyncio.get_running_loop().time
    deadline = clock() + seconds
    while True:
        addresses = await asyncio.gather(*(_addresses(url, resolve) for url in ours + theirs))
        found = dict(zip(ours + theirs, addresses, strict=True))
        pairs = {
            url: other
            for url in ours
            for other in theirs
            if _without_host(url) == _without_host(other) and found[url] & found[other]
        }
        unresolved = [url for url, addresses in found.items() if not addresses]
        if not unresolved or clock() >= deadline:
            return pairs
        logger.warning("cannot resolve the host of %s; trying for another %.0f s", unresolved[0], deadline - clock())
        await asyncio.sleep(PAUSE_SECONDS)


def _without_host(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    return parts.scheme, parts.port or 0


async def _addresses(url: str, resolve: LookUp) -> set[str]:
    try:
        return set(await resolve(urlsplit(url).hostname or ""))
    except OSError, UnicodeError:
        return set()
