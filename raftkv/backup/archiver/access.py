"""The proof that a member can use its cluster's archive. Any member may lead next, so all of them keep proving it.

The label in the archive says for which recipients it is encrypted, and the timeline marker in the log says where the
cluster's archive is. A member uploads nothing unless its own flags agree with them. Changing either takes a command,
`raftctl backup init`, because a restart with other flags looks exactly like a mistake.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from raftkv.backup.archive.catalog import Catalog
from raftkv.backup.archive.errors import ArchiveError, Damaged
from raftkv.backup.archive.manifests import read_label, write_label
from raftkv.backup.archive.names import PROBE, changes_from
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.status import Problem, Refused
from raftkv.pb.log_pb2 import TimelineMarker
from raftkv.system import quoting

logger = logging.getLogger(__name__)

READS_PER_PROBE = 40
"""Most reads of the label between two probes. S3 charges over ten times as much for a probe's write and listing."""
ASK_SECONDS = 2.0
"""Time that the other voters have to tell their recipients, before the archive is created."""
HUNG_SECONDS = 20.0
"""Duration of a proof at which the archive is reported. A call to a hard NFS mount never fails, but waits for ever."""


class Refusal(NamedTuple):
    """Why this member must not write to the archive."""

    kind: Problem
    text: str


class ArchiveAccess:
    """Decides whether this member may write to the archive, and reports why not."""

    def __init__(self, context: ArchiveContext) -> None:
        self.on_refusal: Callable[[], None] = lambda: None
        """Called whenever a proof finds that this member must not write."""
        self._context = context
        self._granted = False
        self._founding: Refusal | None = None
        """Why this member, as the leader, has not created the archive."""
        self._marked = self._essence(context.source.marker)
        self._changed = asyncio.Event()

    @staticmethod
    def _essence(marker: TimelineMarker) -> tuple[str, str, bool]:
        return marker.url, marker.timeline, marker.HasField("exposed_ms")

    def follow(self, marker: TimelineMarker) -> None:
        """Repeat the proof at once if a marker names another archive or timeline, or shows that a gap has ended."""
        if self._essence(marker) != self._marked:
            self._marked, self._granted = self._essence(marker), False
            self._changed.set()

    async def run(self) -> None:
        """Repeat the proof until cancelled."""
        status, options, reads = self._context.status, self._context.options, 0
        per_probe = max(1, min(READS_PER_PROBE, options.check_seconds // options.access_seconds))
        while True:
            self._changed.clear()
            passed = await status.attempt(Problem.UNREACHABLE, self._prove_or_report(probe=reads % per_probe == 0))
            reads = reads + 1 if passed and self._granted and Problem.UNSHARED not in status.problems else 0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(options.access_seconds):
                    await self._changed.wait()
                    reads = 0

    async def require(self) -> None:
        """Return if this member may write to the archive. That costs no request while the last proof stands.

        Raises:
            Refused: it may not.
            ArchiveError: the archive fails.
        """
        if not self._granted:
            await self._prove(self._context.for_uploads, probe=False)
        if not self._granted:
            raise Refused("this member must not write to its archive")

    async def claim(self) -> None:
        """As a new leader, create the archive or move to this member's URL if that is safe. Errors as in `require`."""
        context, marker = self._context, self._context.source.marker
        refusal, exists = await context.for_uploads(partial(self._read_label, marker))
        if refusal is None and not exists:
            refusal = self._founding = await self._create()
        # Follow another URL only to a new archive, or to a copy of ours. Otherwise it is probably another cluster's.
        if self._is_elsewhere(marker) and (not exists or await context.for_uploads(partial(self._is_foreign, marker))):
            refusal = self._other_url(marker)
        self._decide(refusal, exists=True)
        if refusal is not None:
            raise Refused(refusal.text)

    async def _prove_or_report(self, *, probe: bool) -> None:
        """Run a proof, and report if it hangs. It is not given up, because the next one would only queue behind it."""
        context = self._context
        problem = f"{context.bucket.url} has not responded for {HUNG_SECONDS:.0f} s: check its server and the network"
        timer = asyncio.get_running_loop().call_later(HUNG_SECONDS, context.status.report, Problem.UNREACHABLE, problem)
        try:
            await self._prove(context.for_proofs, probe=probe)
        finally:
            timer.cancel()

    async def _prove(self, run: Callable[[Callable[[], Any]], Awaitable[Any]], *, probe: bool) -> None:
        context, marker = self._context, self._context.source.marker
        if self._is_elsewhere(marker):
            self._decide(self._other_url(marker), exists=False)
            return
        try:
            refusal, exists = await run(partial(self._read_label, marker))
        except ArchiveError:
            # Writes may still succeed, but the recipients may have changed meanwhile.
            self._granted = False
            raise
        self._decide(refusal or (None if exists else self._founding), exists=exists)
        if probe and self._granted:
            # A leader that misses its own uploads needs no advice: it takes a base backup.
            leads = context.source.leads(marker.term)
            shared = await run(partial(self._probe, None if leads else marker))
            problem = (
                f"{context.bucket.url} lacks changes that the leader has archived, so the members do not share one "
                "archive: check the mount, or AWS_ENDPOINT_URL, of each member"
            )
            context.status.report(Problem.UNSHARED, None if shared else problem)

    def _decide(self, refusal: Refusal | None, *, exists: bool) -> None:
        self._granted = exists and refusal is None
        for kind in (Problem.MISSING, Problem.URL, Problem.RECIPIENTS):
            self._context.status.report(kind, refusal.text if refusal and refusal.kind is kind else None)
        if refusal is not None:
            self.on_refusal()

    def _is_elsewhere(self, marker: TimelineMarker) -> bool:
        return bool(marker.timeline) and marker.url != self._context.bucket.url

    async def _create(self) -> Refusal | None:
        """Write the label, unless that could fix the wrong recipients for good."""
        context = self._context
        if await context.for_uploads(lambda: Catalog.read(context.bucket).timelines):
            if await context.for_uploads(partial(read_label, context.bucket)) is not None:
                raise Refused("another writer has just created the archive")
            return self._missing("has lost its label")
        own = context.encoder.recipients
        voters = context.source.other_voters
        answers = await asyncio.gather(*(context.source.ask(voter, ASK_SECONDS) for voter in voters))
        for voter, answer in zip(voters, answers, strict=True):
            if answer is not None and list(answer.recipients) != own:
                return Refusal(
                    Problem.RECIPIENTS,
                    f"the archive is not created, because this member has {_named(own)} and member {voter:x} has "
                    f"{_named(answer.recipients)}: give all members the same --backup-recipient",
                )
        # Silence is no agreement: this member may be the only one that lacks --backup-recipient.
        if 2 * (1 + sum(answer is not None for answer in answers)) <= 1 + len(voters):
            raise ArchiveError(
                "the archive is not created until a majority of the voters has confirmed its recipients: start all "
                "members with --backup-url"
            )
        await context.for_uploads(partial(write_label, context.bucket, context.encoder))
        logger.info("created the archive %s, with %s", context.bucket.url, _named(own))
        return None

    # In a thread

    def _read_label(self, marker: TimelineMarker) -> tuple[Refusal | None, bool]:
        """Return what the label has against this member, if anything, and whether there is a label."""
        bucket, own = self._context.bucket, self._context.encoder.recipients
        try:
            label = read_label(bucket)
        except Damaged:
            return self._missing("has a damaged label"), False
        if label is None:
            has_existed = marker.timeline or marker.url == bucket.url
            return (self._missing("is gone, or is not mounted here") if has_existed else None), False
        if list(label.recipients) == own:
            return None, True
        change = "change the archive's recipients" if own else "stop encrypting the archive"
        problem = (
            f"this member uploads nothing, because it has {_named(own)} and {bucket.url} has "
            f"{_named(label.recipients)}. Correct --backup-recipient, or {change} with `{self._init} --force`"
        )
        return Refusal(Problem.RECIPIENTS, problem), True

    def _is_foreign(self, marker: TimelineMarker) -> bool:
        timelines = Catalog.read(self._context.bucket).timelines
        return bool(timelines) and marker.timeline not in timelines

    def _probe(self, marker: TimelineMarker | None) -> bool:
        """Write and delete. Return whether the archive has the changes that `marker`, if any, reports as uploaded."""
        bucket = self._context.bucket
        bucket.put(PROBE, b"")
        bucket.delete([PROBE])
        if marker is None or not marker.timeline or marker.HasField("exposed_ms"):
            return True
        return bool(bucket.list(*changes_from(marker.timeline, marker.index)))

    # Messages

    @property
    def _init(self) -> str:
        recipients = ",".join(self._context.encoder.recipients)
        flags = ("--recipient", recipients) if recipients else ()
        return quoting.command("raftctl", "backup", "init", self._context.bucket.url, *flags)

    def _missing(self, what: str) -> Refusal:
        return Refusal(
            Problem.MISSING,
            f"this member uploads nothing, because the archive {self._context.bucket.url} {what}. Check that all "
            f"members see the same storage. If they do, create the archive again with `{self._init}`",
        )

    def _other_url(self, marker: TimelineMarker) -> Refusal:
        return Refusal(
            Problem.URL,
            f"this member has --backup-url {self._context.bucket.url}, but the cluster archives to {marker.url}. Give "
            f"all members the same URL. To move to a new archive, also run `{self._init}`",
        )


def _named(recipients: Sequence[str]) -> str:
    return f"the recipients {','.join(recipients)}" if recipients else "no recipients"
