"""Mutants of the rules for members that lack disk space."""

import asyncio
from typing import Any
from unittest.mock import patch

from raftkv.replica.persistence import disk_space
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.server.datadir.quarantine import Quarantine
from tests.simulation.mutants.registry import replaces, searched, staged


@searched("I43", seeds=20, faults="small-disk")
@replaces(DiskSpace, "make_room")
def accepts_stores_that_do_not_fit(original: Any) -> Any:
    """A member receives a snapshot until its disk is full."""
    patch.object(DiskSpace, "check_reserve", lambda self: None).start()
    return lambda self, *arguments, **options: asyncio.sleep(0, True)


@searched("I43", seeds=20, faults="small-disk", first=26)
@replaces(Quota, "_may_raise")
def every_member_raises_alarms(original: Any) -> Any:
    """A learner, or a member that waits for a snapshot, raises NOSPACE."""
    return lambda self: not self.space.delays_alarm


@searched("I43", seeds=20, faults="small-disk")
@replaces(Quota, "_obstacle")
def alarms_outlast_their_members(original: Any) -> Any:
    """Only the member that has raised NOSPACE clears it."""
    return lambda self, member, progress: ""


@searched("I43", seeds=20, faults="small-disk,lost-volume")
@replaces(Quarantine, "make_room")
def never_deletes_quarantined_files(original: Any) -> Any:
    """The old store of a member that rejoins stays, even if the new one does not fit beside it."""
    return lambda self, wanted_bytes: None


@searched("I43", seeds=20, faults="small-disk", seconds=2, first=2)
@replaces(disk_space, "reserve_for")
def the_reserve_is_fixed(original: Any) -> Any:
    """The reserve does not grow with the keys, so their deletion finds no room."""
    return lambda deletion_bytes, least_bytes: least_bytes


@staged("tests/simulation/test_small_disks.py")
@replaces(DiskSpace, "make_room")
def forgets_that_the_old_store_goes(original: Any) -> Any:
    """A snapshot must leave the reserve and more, so a member that missed the clean-up never returns."""

    async def make_room(self: DiskSpace, purpose: str, *sizes: int, **options: Any) -> Any:
        # A repair counts on no old store.
        return await original(self, purpose, *sizes, **options) and await original(self, disk_space.REPAIR, *sizes)

    return make_room


@staged("tests/simulation/test_small_disks.py")
@replaces(DiskSpace, "_end_stalled_readers")
def stalled_backups_hold_the_disk(original: Any) -> Any:
    """A backup whose client does not read keeps its files open for ever."""
    return lambda self, now: None


@staged("tests/simulation/test_small_disks.py")
@replaces(DiskSpace, "_is_read")
def copies_files_that_stay_open(original: Any) -> Any:
    """A rewrite expects to free files that a backup keeps open."""
    return lambda self, path: False


@searched("I43", seeds=40, faults="small-disk", seconds=1, first=2)
@replaces(Reclaimer, "_defragment")
def defragments_into_the_reserve(original: Any) -> Any:
    """A defragmentation copies segments whether or not they fit."""

    async def defragment(self: Reclaimer) -> Any:
        with patch.object(self.space, "missing_for_copy", lambda segments: 0):
            return await original(self)

    return defragment


@staged("tests/simulation/test_small_disks.py")
@replaces(DiskSpace, "wait_for_relief")
def refuses_puts_while_it_makes_room(original: Any) -> Any:
    """A put gets NoSpace, which is final, while quarantined files are being deleted for it."""
    return lambda self: asyncio.sleep(0)
