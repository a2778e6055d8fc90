"""The calls behind the Doctor, Top and Space pages."""

import contextlib
import dataclasses
import time
from collections.abc import AsyncGenerator, Callable

from raftkv import errors
from raftkv.admin.browse.usage import Tally, Usage, scan
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.site import Json, SiteError
from raftkv.admin.console.values import key_bytes, key_text
from raftkv.admin.doctor.gather import Observer
from raftkv.admin.top import gather
from raftkv.client import AsyncClient, ClientError, ClientTls
from raftkv.client.internal import key_range

PROGRESS_SECONDS = 0.2
"""Minimum time between two reports of progress."""


class Diagnosis:
    """Runs the analyses of `raftctl doctor`, `top` and `du` for the page. Methods may raise `ClientError`."""

    def __init__(
        self,
        client: AsyncClient,
        tls: ClientTls | None,
        rights: Rights,
        complete: Callable[[str], str],
        describe: Callable[[ClientError], str],
    ) -> None:
        """Prepare the analyses.

        Args:
            client, tls, complete, describe: as for `connect`.
            rights: narrows a measurement to the keys that the user may read.
        """
        self._client = client
        self._rights = rights
        self._describe = describe
        self._complete = complete
        self._observer = Observer(client, tls)

    async def doctor(self) -> Json:
        """Observe the cluster for a few seconds, and return the report of `raftctl doctor`.

        Raises:
            SiteError: the cluster could not be examined.
        """
        try:
            report = await self._observer.diagnose()
        except ClientError as error:
            raise SiteError(self._describe(error), 502) from error
        for finding in report.findings:
            finding.commands[:] = map(self._complete, finding.commands)
        return dataclasses.asdict(report)

    async def top(self, seconds: int) -> Json:
        """Return the table of `raftctl top` for the last `seconds`."""
        found = await gather(self._client, seconds)
        return {"summary": found.summary(), "gaps": found.gaps(), "rows": found.rows()}

    async def usage(self, prefix: str) -> AsyncGenerator[Json]:
        """Yield the progress of `raftctl du`, and then its result.

        Raises:
            SiteError: the user may read none of the keys, or the revision was compacted meanwhile.
        """
        tally, due = Tally(key_bytes(prefix)), 0.0
        spans, _ = await self._rights.readable(tally.prefix)
        try:
            async with contextlib.aclosing(scan(self._rights, tally)) as progress:
                async for done, total in progress:
                    if time.monotonic() >= due:
                        due = time.monotonic() + PROGRESS_SECONDS
                        yield {"done": done, "total": total}
        except errors.Compacted as error:
            raise SiteError(f"Revision {tally.revision} was compacted meanwhile. Try a longer prefix.") from error
        partial = spans != [key_range(None, prefix=tally.prefix)]
        yield {"revision": tally.revision, "partial": partial, "usage": _usage(tally.result())}


def _usage(usage: Usage) -> Json:
    sums = {"prefix": key_text(usage.prefix), "keys": usage.keys, "size": usage.size, "omitted": usage.omitted}
    return sums | {"children": list(map(_usage, usage.children)), "rest": usage.omitted and _usage(usage.rest())}
