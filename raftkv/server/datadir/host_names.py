"""Comparing peer URLs at the first start: as in etcd, a host name and its address stand for the same member.

Other code compares URLs as text. The functions here therefore return settings whose URLs are spelled like those that
they are compared with, and leave URLs without a counterpart unchanged.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from urllib.parse import urlsplit

from raftkv.server.config import Config
from raftkv.transport.peer.resolver import look_up

logger = logging.getLogger(__name__)

RESOLVE_SECONDS = 30.0
"""Time to wait for a name that does not resolve yet, as in etcd. The name of a pod appears after its start."""
PAUSE_SECONDS = 1.0

LookUp = Callable[[str], Awaitable[list[str]]]
"""Returns the addresses of a host name, as `raftkv.transport.peer.resolver.look_up` does."""


async def with_listed_urls(config: Config, resolve: LookUp = look_up) -> Config:
    """Spell --initial-advertise-peer-urls like this member's URLs in --initial-cluster."""
    listed = dict(config.initial_cluster).get(config.name, ())
    return _respelled(config, await _counterparts(config.initial_advertise_peer_urls, listed, RESOLVE_SECONDS, resolve))


async def with_known_urls(config: Config, known: Iterable[str], seconds: float, resolve: LookUp = look_up) -> Config:
    """Return the settings with each peer URL replaced by the equivalent URL that the cluster knows.

    Args:
        config: the settings of a joining member.
        known: the peer URLs in the cluster's member list.
        seconds: how long to retry host names that do not resolve.
        resolve: returns the addresses of a host name.
    """
    listed = [url for _, urls in config.initial_cluster for url in urls]
    return _respelled(config, await _counterparts(listed, known, seconds, resolve))


async def spelled_like(urls: Sequence[str], known: Sequence[str], resolve: LookUp = look_up) -> Sequence[str]:
    """Spell the URLs of one member like those that the cluster knows, without waiting for names to resolve."""
    spelling = await _counterparts(urls, known, 0, resolve)
    return [spelling.get(url, url) for url in urls]


def _respelled(config: Config, spelling: Mapping[str, str]) -> Config:
    def spell(urls: Iterable[str]) -> tuple[str, ...]:
        return tuple(spelling.get(url, url) for url in urls)

    return replace(
        config,
        initial_advertise_peer_urls=spell(config.initial_advertise_peer_urls),
        initial_cluster=tuple((name, spell(urls)) for name, urls in config.initial_cluster),
    )


async def _counterparts(given: Iterable[str], known: Iterable[str], seconds: float, resolve: LookUp) -> dict[str, str]:
    """Return the known URL with the same scheme, address and port for each given URL that is not known as it is."""
    first, second = set(given), set(known)
    ours, theirs = sorted(first - second), sorted(second - first)
    if sorted(map(_without_host, ours)) != sorted(map(_without_host, theirs)):
        return {}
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
    except (OSError, UnicodeError):
        return set()
