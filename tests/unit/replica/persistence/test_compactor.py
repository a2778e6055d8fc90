"""Automatic compaction, in virtual time."""

import asyncio
from typing import cast

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.raft import Role
from raftkv.replica.persistence.compaction import AutoCompactor
from raftkv.replica.runtime.protocols import Proposer, RaftView
from raftkv.store.auth import Caller
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.gaps import Gap

pytestmark = pytest.mark.loop("virtual")


class GrowingKeyspace:
    """A keyspace that gains one revision per minute. It records the time in minutes and the revision of each
    compaction."""

    def __init__(self, mode: str, retention: str) -> None:
        self.settings = mode, retention
        self.compactions: list[tuple[float, int]] = []
        self.leading = True
        self.schedule, self._stopped_at = b"", 0.0
        self.error: errors.EtcdError | None = None
        self.frozen: int | None = None
        self.gaps: list[Gap] = []

    @property
    def role(self) -> Role:
        return Role.LEADER if self.leading else Role.FOLLOWER

    @property
    def revision(self) -> int:
        if self.frozen is not None:
            return self.frozen
        return 1 + round(asyncio.get_running_loop().time() / 60)

    async def propose(self, operation: str, request: bytes, caller: Caller) -> None:
        assert operation == "compaction"
        revision = rpc_pb2.CompactionRequest.FromString(request).revision
        self.compactions.append((round(asyncio.get_running_loop().time() / 60, 1), revision))
        if self.error is not None:
            raise self.error

    async def __aenter__(self) -> GrowingKeyspace:
        compactor = AutoCompactor(cast(RaftView, self), cast(Store, self), cast(Proposer, self.propose), *self.settings)
        compactor.resume(self.schedule, asyncio.get_running_loop().time() - self._stopped_at)
        self._compactor, self._task = compactor, asyncio.create_task(compactor.run())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        self.schedule, self._stopped_at = self._compactor.schedule(), asyncio.get_running_loop().time()


async def minutes(count: float) -> None:
    await asyncio.sleep(count * 60 + 1)


@pytest.mark.parametrize(
    ("retention", "expected"),
    [
        ("10m", [(10, 1), (20, 10), (30, 20)]),
        ("1", [(60, 1), (120, 55), (180, 115)]),
        # If the period is longer than an hour, compaction runs every hour, and still keeps the whole period.
        ("2h30m", [(150, 1), (210, 55), (270, 115)]),
    ],
)
async def test_the_history_of_the_retention_period_is_kept(retention: str, expected: list[tuple[float, int]]) -> None:
    async with GrowingKeyspace("periodic", retention) as world:
        await minutes(expected[-1][0])
        assert world.compactions == expected


async def test_the_configured_number_of_revisions_is_kept() -> None:
    async with GrowingKeyspace("revision", "12") as world:
        await minutes(25)
        # At 10 minutes, the revision is only 11, so nothing is compacted.
        assert world.compactions == [(15, 4), (20, 9), (25, 14)]


async def test_skipped_revisions_do_not_count_as_kept() -> None:
    world = GrowingKeyspace("revision", "12")
    world.gaps, world.frozen = [Gap(20, 1000), Gap(1002, 5000)], 5003
    async with world:
        await minutes(6)
        assert world.compactions == [(5, 13)]


@pytest.mark.parametrize(("mode", "retention"), [("periodic", "5m"), ("revision", "3")])
async def test_nothing_is_compacted_without_new_revisions(mode: str, retention: str) -> None:
    world = GrowingKeyspace(mode, retention)
    world.frozen = 100
    async with world:
        await minutes(60)
        assert len(world.compactions) == 1


async def test_a_new_leader_knows_earlier_revisions() -> None:
    async with GrowingKeyspace("periodic", "10m") as world:
        world.leading = False
        await minutes(35)
        assert world.compactions == []
        world.leading = True
        await minutes(1)
        assert world.compactions == [(36, 26)]


async def test_a_failed_compaction_is_repeated_unless_the_revision_is_already_compacted() -> None:
    async with GrowingKeyspace("periodic", "10m") as world:
        world.error = errors.Timeout()
        await minutes(11)
        assert world.compactions == [(10, 1), (11, 1)]
        world.error = errors.Compacted()
        await minutes(10)
        assert world.compactions[2:] == [(12, 2)]


@pytest.mark.parametrize(
    ("mode", "retention", "enabled"),
    [
        ("periodic", "0", False),
        ("revision", "0", False),
        ("periodic", "0s", False),
        ("periodic", "8", True),
        ("revision", "8", True),
    ],
)
async def test_a_retention_of_zero_disables_compaction(mode: str, retention: str, enabled: bool) -> None:
    async with GrowingKeyspace(mode, retention) as world:
        await minutes(24 * 60)
        assert bool(world.compactions) is enabled


@pytest.mark.slow
@pytest.mark.parametrize("idle_minutes", [0, 1, 11, 25, 480])
async def test_short_runs_keep_the_retention_and_no_more(idle_minutes: int) -> None:
    world, written_at = GrowingKeyspace("periodic", "1h"), {}
    for revision in range(2, 300):
        async with world:
            await asyncio.sleep(1)
            world.frozen, written_at[revision] = revision, asyncio.get_running_loop().time() / 60
            await asyncio.sleep(59)
        await asyncio.sleep(60 * idle_minutes)
    assert len(world.compactions) >= 4
    for minute, revision in world.compactions[1:]:
        assert minute - written_at[revision] >= 59.9
        assert minute - written_at[revision + 1] <= 72


@pytest.mark.parametrize(("retention", "damage"), [("20m", b""), ("10m", b"\xff")])
async def test_a_schedule_that_is_damaged_or_has_another_period_begins_again(retention: str, damage: bytes) -> None:
    async with GrowingKeyspace("periodic", "10m") as world:
        await minutes(9)
    world.settings, world.schedule = ("periodic", retention), world.schedule + damage
    async with world:
        await minutes(9)
    assert world.compactions == []
