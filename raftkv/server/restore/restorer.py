"""The two-phase commit by which empty members found one cluster from a backup (docs/design.md#restores).

1. A member waits until all initial members answer, are empty and have the same flags.
2. It rebuilds the store, and offers its hash with a random nonce.
3. The coordinator, whose name sorts first, decides once all offers agree. It records the restore, and starts a cluster
   whose token lists the nonces.
4. Each other member installs its store when it finds its nonce in the token of a running member.

The token consists of --initial-cluster-token, the start revision and all nonces. These dangers are excluded:

- A second cluster: each decision needs an offer of every member, and a member with a log makes none.
- A second vote: the nonce is deleted before the first vote, and is lost with the volume. Without it, a member can only
  rejoin with a new ID.
- A decision that nobody can carry out: a member deletes an offer only after it has withdrawn it, and all others have
  then answered that they are not deciding. The coordinator reads all offers again after announcing that it is deciding.
- A stale offer: a member withdraws its offer when it restarts, or when the archive changes.
- A crash while installing: the saved decision repeats the installation, and the log is moved into place last.
"""

import asyncio
import contextlib
import logging
import random
import re
import threading
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Protocol

from raftkv import errors
from raftkv.backup.archive import ArchiveError, Bucket, Target, format_time
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.pb.peer_pb2 import RestoreOffer
from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.server.config import Config, StartError
from raftkv.server.datadir.identity import RestoredToken, first_members
from raftkv.server.restore.history import Listing, RestoreHistory
from raftkv.server.restore.new_data_dir import install_prepared
from raftkv.server.restore.offers import Offers, decided_token
from raftkv.server.restore.prepared import PreparedRestore
from raftkv.server.restore.source import RestoreSource
from raftkv.store.engine import StoreDamaged
from raftkv.store.wal import WalError
from raftkv.system.disk import Disk
from raftkv.system.failpoints import failpoint

logger = logging.getLogger(__name__)
type Ask = Callable[[], Awaitable[Offers]]
"""Asks all other members once."""

POLL_SECONDS = 0.25
"""Pause between two rounds of calls to the other members."""
LISTING_SECONDS = 2.0
"""Pause between two listings of the archive."""
LINGER_SECONDS = 10.0
"""Longest time for which a member that refuses the restore still answers, so that the others find the reason too."""
LOG_SECONDS = 10.0
"""Interval at which progress is logged."""


class RestoreHost(Protocol):
    """The part of `raftkv.server.member.host.Host` that a restore needs."""

    store_disk: Disk
    rng: random.Random

    def open_bucket(self, url: str) -> Bucket:
        """Return the archive at a URL."""

    async def blocking[T](self, work: Callable[[], T]) -> T:
        """Run work that even a stopping member waits for."""

    def repair_thread(self) -> Blocking:
        """Start a thread for work that a stopping member abandons."""


class Restorer:
    """Takes one member without data through a restore.

    Invariants:
    1. An offer is durable before another member sees it, and its nonce stands for one store in one directory.
    2. An offer is deleted only after it was withdrawn, and all members have then answered that they are not deciding.
       The coordinator decides only on offers that it has read while deciding. So no decision names a deleted offer.
    3. The restore is recorded before any member has a log.
    """

    def __init__(
        self,
        config: Config,
        prepared: PreparedRestore,
        offer: RestoreOffer | None,
        host: RestoreHost,
        waiting: Callable[[str], None],
    ) -> None:
        """Check the flags. The caller answers surveys with `shown`, and decides when to `restore`.

        Args:
            prepared: the directory for the rebuilt store.
            offer: what an earlier process has left there.
            host: provides threads, the disk and the archive.
            waiting: called with each reason for a delay.

        Raises:
            StartError: the flags are invalid.
        """
        self._config = config
        self._prepared = prepared
        with self._explained():
            self._source = RestoreSource(config, host.open_bucket)
            self._history = RestoreHistory(config, self._source, host.open_bucket)
        self._host = host
        self._clock = asyncio.get_running_loop().time
        self._waiting = waiting
        self._thread = host.repair_thread()
        self._coordinator = min(name for name, _ in config.initial_cluster)
        self._target = self._source.target
        """What the next replay rebuilds."""
        self._flags = _shared_flags(config, self._target)
        self.offer = offer
        """The offer on disk, which may have been withdrawn."""
        decided = offer is not None and offer.cluster_token and dict(offer.flags) == self._flags
        self.shown = self._without_offer(RestoreOffer.DECIDING if decided else RestoreOffer.WAITING)
        """What the other members see."""
        self._progress_at = self._clock()
        self._ended = threading.Event()
        logger.info("this member has no data, and will restore %s if no other one has any", self._source.location)

    async def restore(self, token: str, ask: Ask) -> bool:
        """Install the store for the cluster with a decided token. Without one, first make an offer, and agree on it.

        Return False if the offer had to be withdrawn. No decision may name a deleted offer (invariant 2), so a call
        without a token must follow a new survey, which has found no obstacle and no member that is deciding.

        Raises:
            StartError, OSError: the restore is refused, or the disk fails.
        """
        self._ended.clear()
        try:
            with self._explained():
                if self.offer is None or not token:
                    self.offer, listing = await self._prepare_or_refuse(ask)
                    token = await self._agree(self.offer, listing, ask)
                if token:
                    await self._install(self.offer, token)
                else:
                    self.shown = self._without_offer(RestoreOffer.WAITING)
        finally:
            self._ended.set()
        return bool(token)

    def _without_offer(self, stage: RestoreOffer.Stage) -> RestoreOffer:
        return RestoreOffer(name=self._config.name, flags=self._flags, stage=stage)

    # Preparing

    async def _prepare_or_refuse(self, ask: Ask) -> tuple[RestoreOffer, Listing]:
        self.shown = self._without_offer(RestoreOffer.PREPARING)
        try:
            return await self._prepare()
        except Exception:
            await self._host.blocking(self._prepared.discard)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LINGER_SECONDS):
                    while any(one.stage == RestoreOffer.WAITING for one in (await ask()).by_name.values()):
                        await asyncio.sleep(POLL_SECONDS)
            raise

    async def _prepare(self) -> tuple[RestoreOffer, Listing]:
        """Rebuild the store, and save an offer. Return it with the listing from before the replay."""
        history, prepared = self._history, self._prepared
        await self._host.blocking(prepared.create)
        listing = await in_thread(self._thread, history.listing)
        silent_at = self._clock() + listing.silence_seconds
        history.check_not_repeated(listing)
        rebuild = partial(self._source.rebuild, self._target, self._host.store_disk, prepared.store, self._progress)
        self._target = self._source.target
        state, prepared.index = await in_thread(self._thread, rebuild)
        history.check_not_repeated(listing, state)
        offer = self._without_offer(RestoreOffer.PREPARING)
        offer.state.CopyFrom(state)
        offer.nonce, offer.start_revision = self._host.rng.randbytes(8).hex(), history.start_revision(listing, state)
        if listing.ends and not history.allows_growth(listing):
            await self._watch(listing, silent_at)
        await self._host.blocking(partial(prepared.save, offer))
        await in_thread(self._thread, partial(failpoint, "restore-prepared"))
        return offer, listing

    def _progress(self, stage: str, done: int, whole: int) -> None:
        """Log the progress of the thread that rebuilds the store, and end its work if the member stops."""
        failpoint("restore-rebuilding")
        if self._ended.is_set():
            raise errors.Stopped
        if self._clock() - self._progress_at >= LOG_SECONDS:
            self._progress_at = self._clock()
            logger.info("restoring: %s, %d of %d bytes", stage, done, whole)

    def _list_again(self, first: Listing) -> Awaitable[Listing]:
        return in_thread(self._thread, partial(self._history.listing, first.timeline))

    async def _watch(self, first: Listing, silent_at: float) -> None:
        """Raise StartError unless a listing that begins after `silent_at` (the loop's clock) shows no growth."""
        for listings in count():
            seconds = silent_at - self._clock()
            self._history.check_not_growing(first, await self._list_again(first))
            if seconds <= 0:
                return
            if listings % round(LOG_SECONDS / LISTING_SECONDS) == 0:
                logger.info(
                    "watching the archive for another %.0f s, to be sure that the old cluster has stopped; "
                    "--restore-token %s skips this",
                    seconds,
                    self._history.live_token(first),
                )
            await asyncio.sleep(min(seconds, LISTING_SECONDS))

    # Agreeing

    async def _agree(self, offer: RestoreOffer, listing: Listing, ask: Ask) -> str:
        """Show an offer. Return the token of the new cluster, or an empty one to withdraw the offer."""
        self.shown, listed_at = offer, self._clock()
        while True:
            answers = await ask()
            if answers.running:
                return decided_token(self._config, offer, answers)
            reasons = answers.disagreements(offer.state)
            decides = not reasons and self._config.name == self._coordinator
            if decides or self._clock() - listed_at >= LISTING_SECONDS:
                if not await self._still_holds(offer, listing):
                    return ""
                listed_at = self._clock()
            if decides and (token := await self._decide(offer, ask)):
                return token
            leading = answers.by_name.get(self._coordinator, offer)
            ahead = leading.state.index - offer.state.index
            if ((ahead > 0 and offer.growing) or (ahead < 0 and leading.growing)) and not answers.obstacles:
                # Members that read a growing timeline at different moments would never agree on its end.
                self._target = Target(timeline=leading.state.timeline, index=leading.state.index)
                return ""
            if reasons:
                self._waiting("; ".join(reasons))
            await asyncio.sleep(POLL_SECONDS)

    async def _still_holds(self, offer: RestoreOffer, first: Listing) -> bool:
        """Return whether the archive still allows an offer, and update the offer if a token lets timelines grow."""
        last = await self._list_again(first)
        if last.restores != first.restores or (last.ends != first.ends and not self._history.allows_growth(last)):
            return False
        offer.growing, offer.start_revision = last.ends != first.ends, self._history.start_revision(last, offer.state)
        return True

    async def _decide(self, offer: RestoreOffer, ask: Ask) -> str:
        """As the coordinator, return the token of the new cluster; an empty one if an offer has been withdrawn."""
        offer.stage = RestoreOffer.DECIDING
        answers = await ask()
        if answers.disagreements(offer.state):
            offer.stage = RestoreOffer.PREPARING
            return ""
        offers = [offer, *answers.by_name.values()]
        revision, nonces = max(one.start_revision for one in offers), [one.nonce for one in offers]
        of_flags, _ = first_members(self._config)
        return RestoredToken(of_flags.cluster_token, of_flags.cluster_id, revision, nonces).encode()

    # Installing

    async def _install(self, offer: RestoreOffer, token: str) -> None:
        self.shown = self._without_offer(RestoreOffer.DECIDING)
        identity, members = first_members(replace(self._config, initial_cluster_token=token))
        revision, offer.cluster_token = RestoredToken.decode(token).start_revision, token
        await self._host.blocking(partial(self._prepared.save, offer))
        failpoint("restore-decided")
        try:
            # Every member records the restore, because each may have its own copy of the source.
            await in_thread(self._thread, partial(self._history.record, offer.state, revision, identity.cluster_id))
        except ArchiveError as error:
            if self._config.name == self._coordinator:
                # No other member has seen the decision, so it can still be taken back.
                await self._host.blocking(self._prepared.discard)
                raise
            logger.warning("relying on the record of member %s, because here %s", self._coordinator, error)
        failpoint("restore-recorded")
        restored = await self._host.blocking(partial(install_prepared, self._prepared, identity, members, revision))
        for note in restored.notes:
            logger.warning("%s", note)
        logger.info(
            "restored %d keys of revision %d: cluster %x starts at revision %d",
            restored.keys,
            offer.state.revision,
            identity.cluster_id,
            revision,
        )

    @contextlib.contextmanager
    def _explained(self) -> Iterator[None]:
        """Turn errors into refusals, whose advice names the member's flags instead of those of `raftctl backup`."""
        try:
            yield
        except (OfflineError, WalError) as error:
            problem = re.sub(r"(?<=[ (])--(rev|time|timeline|identity)\b", r"--restore-\1", str(error))
            raise StartError(f"--restore-from: {problem}") from error
        except StoreDamaged as error:
            raise StartError(f"{error.problem}: check the disk, and delete {self._prepared.path}") from error


def _shared_flags(config: Config, target: Target) -> dict[str, str]:
    """Return the flags that must be the same on all members. Paths may differ, so the hash compares the sources."""
    members = sorted(f"{name}={url}" for name, urls in config.initial_cluster for url in urls)
    return {
        "--initial-cluster": ",".join(members),
        "--initial-cluster-token": config.initial_cluster_token,
        "--backup-recipient": ",".join(sorted(config.backup_recipient)),
        "--restore-rev": str(target.revision or ""),
        "--restore-time": "" if target.time_us is None else format_time(target.time_us),
        "--restore-timeline": target.timeline or "",
        "--restore-start-revision": str(config.restore_start_revision or ""),
    }
