"""Mutants of the rules for members that lack disk space."""

import asyncio
from typing import Any
from unittest.mock import patch

from raftkv.replica.persistence import disk_space
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.quota import Quota
from raftkv.server.datadir.quarantine import Quarantine
from tests.simulation.mutants.registry import replaces, searched


@searched("I43", seeds=20, faults="small-disk")
@replaces(DiskSpace, "make_room")
def accepts_stores_that_do_not_fit(original: Any) -> Any:
    """A member receives a snapshot until its disk is full."""
    patch.object(DiskSpace, "check_reserve", lambda self: None).start()
    return lambda self, *arguments: asyncio.sleep(0, True)


@searched("I43", seeds=20, faults="small-disk", first=26)
@replaces(Quota, "_may_raise")
def every_member_raises_alarms(original: Any) -> Any:
    """A learner, or a member that waits for a snapshot, raises NOSPACE."""
    return lambda self: not self._space.delays_alarm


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


@searched("I43", seeds=20, faults="small-disk", seconds=2)
@replaces(disk_space, "reserve_for")
def the_reserve_is_fixed(original: Any) -> Any:
    """The reserve does not grow with the keys, so their deletion finds no room."""
    return lambda deletion_bytes, least_bytes: least_bytes
