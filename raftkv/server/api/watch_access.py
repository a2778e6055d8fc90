"""Cancels the watchers whose user has lost the permission to read their keys.

Watchers are grouped by user, and by the permitted range that contains their keys. A revocation only puts the groups of
its users in doubt. A chore then checks each range, and visits the watchers only if the range has shrunk. Meanwhile,
the hub asks for the same check before it queues an event, so none follows the revocation.
"""

from collections.abc import Collection, Iterator
from functools import partial

from raftkv import errors
from raftkv.store.auth import AuthStore
from raftkv.store.mvcc.interval import EVERYTHING, Interval
from raftkv.store.watch import WatchHub
from raftkv.store.watch.hub import WATCHER_COST
from raftkv.store.watch.stream import ReadPermit, Watcher, cancel_reason

RANGE_COST = 64
"""Cost of checking a range, which may have to merge the roles of its user."""


class WatchAccess:
    """The permits of all clients' watchers.

    Invariants:
    1. A user may read the range of each of its permits that has no `recheck`.
    2. A chore will visit each permit that has a `recheck`.
    """

    def __init__(self, auth: AuthStore, hub: WatchHub) -> None:
        self._auth = auth
        self._hub = hub
        self._permits: dict[str, dict[Interval, ReadPermit]] = {}
        auth.subscribe(self._revoked)

    def permit(self, user: str, span: Interval) -> ReadPermit:
        """Return the permit for a watcher of an interval, which the user must be allowed to read now."""
        permitted: Interval = (EVERYTHING, None)
        if self._auth.enabled and not (permissions := self._auth.user_permissions(user)).root:
            first_key, _ = span
            permitted = permissions.read.around(first_key)
        permits = self._permits.setdefault(user, {})
        if permitted not in permits:
            permits[permitted] = ReadPermit()
        return permits[permitted]

    def _revoked(self, users: Collection[str] | None) -> None:
        if not self._auth.enabled:
            return
        doubted: list[tuple[str, Interval, ReadPermit]] = []
        for user in list(filter(self._permits.__contains__, self._permits if users is None else users)):
            # A new user of the same name must not inherit the watchers of a deleted one.
            deleted = bool(user) and not self._auth.has_user(user)
            recheck = _deny if deleted else partial(self._recheck, user)
            for permitted, permit in (self._permits.pop(user) if deleted else self._permits[user]).items():
                if permit.recheck is None:
                    doubted.append((user, permitted, permit))
                permit.recheck = recheck
        self._hub.start_chore(step for doubt in doubted for step in self._settle(*doubt))

    def _settle(self, user: str, permitted: Interval, permit: ReadPermit) -> Iterator[int]:
        """Check the watchers of a permit until none is left, or its whole range turns out to be permitted."""
        yield RANGE_COST
        while permit.watchers:
            if permit.recheck is not _deny and self._refusal(user, permitted) is None:
                permit.recheck = None
                return
            watcher, _ = permit.watchers.popitem()
            watcher.stream.may_receive(watcher)
            yield WATCHER_COST
        if permit.recheck is not _deny:
            del self._permits[user][permitted]

    def _recheck(self, user: str, watcher: Watcher) -> bool:
        error = self._refusal(user, watcher.span)
        if error is not None:
            return _deny(watcher, error)
        watcher.rely_on(self.permit(user, watcher.span))
        return True

    def _refusal(self, user: str, span: Interval) -> type[errors.EtcdError] | None:
        if not self._auth.enabled:
            return None
        try:
            self._auth.recheck_read(user, span)
        except errors.EtcdError as error:
            return type(error)
        return None


def _deny(watcher: Watcher, error: type[errors.EtcdError] = errors.PermissionDenied) -> bool:
    watcher.stream.cancel(watcher.id, cancel_reason(error.CODE, error.TEXT))
    return False
