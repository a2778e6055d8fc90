"""The leases of a mirror.

Each lease has a copy at the destination with the same ID and TTL, so a client that moves keeps its session. The copy is
renewed only if the original would outlive it. It is never revoked, because a client may have moved already.
"""

import heapq
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import NamedTuple

from raftkv import errors
from raftkv.client import Client, Refused
from raftkv.protocol.status import Code

ROUND_SECONDS = 0.25
"""Pause between rounds of renewals, in which the mirror writes keys."""
LIST_SECONDS = 1.0
"""Time between requests for the list of all leases."""
ENDED_TTL = 60
"""TTL in seconds of a key whose lease has already ended at the source. The mirror usually deletes the key sooner."""
CONCURRENT_CHECKS = 16
BATCH_LEASES = 64
"""Minimum number of checks after which a round looks for more urgent leases."""
MAX_BATCHES = 100
"""Maximum number of such searches in a round. Each visits all leases."""
_KINE_REFUSAL = "is not supported"
"""End of kine's error for each call about leases, except a grant."""


class _Copy(NamedTuple):
    """The times of a copied lease, on the monotonic clock."""

    check_at: float
    expires_at: float


class MirrorLeases:
    """Copies and renews leases. After a `ClientError`, any call may be repeated.

    Args:
        source: client of the cluster to read.
        sink: client of the destination.
        copy_all: whether to copy leases without mirrored keys too, if the source lists them.
    """

    def __init__(self, source: Client, sink: Client, *, copy_all: bool) -> None:
        self._source = source
        self._sink = sink
        self._copy_all = copy_all
        self._pool = ThreadPoolExecutor(CONCURRENT_CHECKS)
        self._copies: dict[int, _Copy] = {}
        self._round_at = self._list_at = 0.0
        self._ids_are_ttls = False
        self.lost: set[int] = set()
        """Leases whose copies ended before the originals. The caller writes their keys again, and removes them here."""

    def close(self) -> None:
        """Cancel the checks that have not begun."""
        self._pool.shutdown(wait=False, cancel_futures=True)

    def provide(self, leases: set[int]) -> dict[int, int]:
        """Return the ID at the destination for each of these leases of the source. Grant those that are missing."""
        if not self._ids_are_ttls:
            self.check(lease for lease in leases if lease not in self._copies)
        return {lease: lease if lease in self._copies else self._substitute(lease) for lease in leases}

    def renew(self) -> None:
        """Check the leases that are due or new. Call this about every `ROUND_SECONDS`, or more often."""
        now = time.monotonic()
        if now < self._round_at:
            return
        pending = self._due()
        if self._copy_all and now >= self._list_at:
            pending |= self._list() - self._copies.keys()
            self._list_at = time.monotonic() + LIST_SECONDS
        size = max(BATCH_LEASES, len(pending) // MAX_BATCHES)
        while pending:
            # A round of thousands of leases takes seconds, in which short ones become due again.
            urgent = heapq.nsmallest(size, self._due(), key=lambda lease: self._copies[lease].expires_at)
            batch = {*urgent, *islice(pending, size)}
            self.check(batch)
            pending -= batch
        self._round_at = time.monotonic() + ROUND_SECONDS

    def _due(self) -> set[int]:
        now = time.monotonic()
        return {lease for lease, copy in self._copies.items() if copy.check_at <= now}

    def check(self, leases: Iterable[int]) -> None:
        """Grant or renew the copies of those leases that live at the source, and forget the others."""
        checks = {lease: self._pool.submit(self._check, lease) for lease in leases}
        try:
            for lease, check in checks.items():
                if (copy := check.result()) is None:
                    self._copies.pop(lease, None)
                else:
                    self._copies[lease] = copy
        finally:
            for check in checks.values():
                check.cancel()

    def _check(self, lease: int) -> _Copy | None:
        """Grant or renew the copy of a lease if necessary; None: the source does not have the lease."""
        began = time.monotonic()
        # Read the copy first. Within one cluster it is the original, and must not appear to expire before itself.
        copy = self._sink.lease_info(lease)
        try:
            original = self._source.lease_info(lease)
        except Refused as error:
            if not error.message.endswith(_KINE_REFUSAL):
                raise
            self._ids_are_ttls = True
            return None
        if original is None:
            return None
        try:
            if copy is None:
                if lease in self._copies:
                    self.lost.add(lease)
                remaining = self._sink.lease(original.ttl, lease_id=lease).ttl
            elif copy.remaining < original.remaining:
                remaining = self._sink.renew_lease(lease)
            else:
                remaining = copy.remaining
        except errors.LeaseExist, errors.LeaseNotFound:
            # The copy was granted or has expired since it was read.
            remaining = 0
        except errors.PermissionDenied:
            if copy is None:
                raise
            # The copy has keys of another user, who must renew it.
            remaining = copy.remaining
        return _Copy(check_at=began + remaining / 4, expires_at=began + remaining)

    def _substitute(self, lease: int) -> int:
        """Grant a lease for the keys of one transaction, in place of one that cannot be copied."""
        # In kine, all keys with one TTL share an ID, but each expires by itself, counted from its last put.
        return self._sink.lease(lease if self._ids_are_ttls else ENDED_TTL).id

    def _list(self) -> set[int]:
        try:
            return set(self._source.lease_ids())
        except Refused as error:
            if error.code is not Code.PERMISSION_DENIED and not error.message.endswith(_KINE_REFUSAL):
                raise
        self._copy_all = False
        return set()
