"""check rollout: whether the members can be restarted one at a time without losing the quorum."""

import asyncio
import time
from collections.abc import Mapping, Sequence

import click

from raftctl.failure import Failure
from raftctl.flags import DURATION, UINT, Command
from raftctl.session import session
from raftkv.admin.doctor import pages

POLL_SECONDS = 0.5
PROBE_SECONDS = 5.0
"""Time limit of one request. DNS may give an old address at which nothing answers, and the next request asks again."""


def obstacles(reasons: Mapping[str, str], allowed: int) -> list[str]:
    """Return the members that forbid a rollout.

    `reasons` says why each member is not ready, in the order of the restarts, and is empty for a ready one. Up to
    `allowed` members at its start may be unready, because the rollout waits for each before it stops a ready one.

    >>> obstacles({"c": "down", "b": "", "a": ""}, 1), obstacles({"c": "", "b": "down", "a": ""}, 2)
    ([], ['b'])
    """
    urls = list(reasons)
    while allowed and urls and reasons[urls[0]]:
        urls, allowed = urls[1:], allowed - 1
    return [url for url in urls if reasons[url]]


@click.command("rollout", cls=Command, arguments="URL [URL...]")
@click.option(
    "--allow-unready",
    type=UINT,
    default=0,
    metavar="N",
    help="Accept up to N unready members, if they are restarted before all ready ones.",
)
@click.option(
    "--watch",
    type=DURATION,
    default="0s",
    metavar="DURATION",
    help="Keep checking for this long, to notice a rollout that is still in progress.",
)
def rollout(*urls: str, allow_unready: int, watch: float) -> None:
    """Check that the members can be restarted one at a time.

    Give a client or metrics URL of each member, in the order of the restarts. Exit with status 1 if /readyz of a member
    still fails after --command-timeout. This needs no user.

    \b
    Examples:
      raftctl check rollout http://10.0.0.3:2381 http://10.0.0.2:2381 http://10.0.0.1:2381
      raftctl check rollout --allow-unready 1 --watch 20s n3:2379 n2:2379 n1:2379
    """
    deadline = time.monotonic() + session()["command-timeout"]
    reasons = asyncio.run(_probe_all(urls))
    while obstacles(reasons, allow_unready) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        reasons = asyncio.run(_probe_all(urls))
    deadline = time.monotonic() + watch
    while not obstacles(reasons, allow_unready) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        reasons = asyncio.run(_probe_all(urls))
    for url, reason in reasons.items():
        print(f"{url} is not ready: {reason}" if reason else f"{url} is ready", flush=True)
    if found := obstacles(reasons, allow_unready):
        raise Failure(f"restarting a member could take the quorum: first repair {', '.join(found)}")


async def _probe_all(urls: Sequence[str]) -> dict[str, str]:
    return dict(zip(urls, await asyncio.gather(*map(_probe, urls)), strict=True))


async def _probe(url: str) -> str:
    """Return why a member is not ready, or an empty text."""
    page = await pages.get(url, "/readyz", session().tls(), min(PROBE_SECONDS, session()["command-timeout"]))
    if page == "ok\n":
        return ""
    if not page:
        return "no response"
    return next((line.removeprefix("[-]") for line in page.splitlines() if line.startswith("[-]")), page.strip())
