"""Connecting to the first of several addresses or URLs that responds (RFC 8305).

uvloop lacks asyncio's implementation. aiohappyeyeballs takes only resolved addresses, so a slow name lookup for one of
a member's URLs would delay its other URLs.
"""

import asyncio
import os
import socket
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

ATTEMPT_DELAY_SECONDS = 0.25
"""Time after which the next address is tried as well, as the RFC recommends."""


async def first_connected(
    targets: Sequence[str], connect: Callable[[str], Awaitable[socket.socket]]
) -> tuple[str, socket.socket]:
    """Try targets in order, with overlapping attempts. Return the first one that connects, and its socket.

    Raises:
        OSError: all attempts have failed. This is the error of the first target.
    """
    untried = deque(targets)
    attempts: dict[asyncio.Future[socket.socket], str] = {}
    pending: set[asyncio.Future[socket.socket]] = set()
    try:
        while untried or pending:
            if untried:
                attempt = asyncio.ensure_future(connect(untried[0]))
                attempts[attempt] = untried.popleft()
                pending.add(attempt)
            delay = ATTEMPT_DELAY_SECONDS if untried else None
            done, pending = await asyncio.wait(pending, timeout=delay, return_when=asyncio.FIRST_COMPLETED)
            for ended in done:
                if not isinstance(ended.exception(), OSError):
                    return attempts.pop(ended), ended.result()
        error = next(iter(attempts)).exception()
        assert error is not None
        raise error
    finally:
        for unused in attempts:
            unused.cancel()
            unused.add_done_callback(_discard)


def _discard(attempt: asyncio.Future[socket.socket]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().close()


async def open_socket(address: str, *, host: str, port: int, seconds: float) -> socket.socket:
    """Open a TCP connection.

    Args:
        address: an IP address.
        host: the name that has this address, or the address itself.
        seconds: the time limit.

    Raises:
        OSError: the connection is refused, or there is no response in time.
    """
    opened = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, proto=socket.IPPROTO_TCP)
    try:
        opened.setblocking(False)
        async with asyncio.timeout(seconds):
            await asyncio.get_running_loop().sock_connect(opened, (address, port))
    except OSError as error:
        opened.close()
        reason = str(error) or f"no response within {seconds:g} s"
        if isinstance(error.errno, int) and error.errno > 0:
            # The event loop's text is "Connect call failed", whatever the cause.
            reason = f"[Errno {error.errno}] {os.strerror(error.errno)}"
        # Name the address, because DNS may be out of date.
        raise ConnectionError(reason if address == host else f"{reason} (at {address})") from error
    except BaseException:
        opened.close()
        raise
    return opened
