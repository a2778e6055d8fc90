"""Who may end a NOSPACE alarm, and when a member raises and clears its own."""

import asyncio
import errno
import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import AppendEntries, ConfState, Entry, EntryKind, HardState, RaftConfig, RaftNode
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.quota import MEASURE_SECONDS, Quota
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.state.alarms import ACTIVATE, CORRUPT, DEACTIVATE, NOSPACE, Alarms, stored_alarms
from raftkv.replica.state.entries import encode_proposal
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import MEMBER, Caller
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from tests.support.budgets import unlimited_budget
from tests.support.builders.store_steps import open_backend
from tests.support.replica.alone import new_state, settle
from tests.support.replica.controlled import FixedVolume
from tests.support.replica.follower import unexpected
from tests.support.replica.threads import Thread

pytestmark = pytest.mark.loop("virtual")

OPERATOR = None
MIB = 1 << 20


def commit(state: ReplicatedState, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> None:
    finish(state.apply(Entry(1, state.index + 1, kind, data)))


def request(state: ReplicatedState, caller: Caller | None, action: Any, member: int = 1, kind: Any = NOSPACE) -> None:
    encoded = rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=kind).SerializeToString()
    commit(state, encode_proposal(0, "alarm", encoded, caller))


def change_members(state: ReplicatedState, **change: Any) -> None:
    commit(state, log_pb2.ConfChange(**change).SerializeToString(), EntryKind.CONF_CHANGE)


# The replicated state


@pytest.mark.parametrize(
    ("history", "stays"),
    [
        ([(MEMBER, ACTIVATE)], False),
        ([(MEMBER, ACTIVATE), (MEMBER, ACTIVATE)], False),
        ([(OPERATOR, ACTIVATE)], True),
        ([(MEMBER, ACTIVATE), (OPERATOR, ACTIVATE)], True),
        ([(OPERATOR, ACTIVATE), (MEMBER, ACTIVATE)], True),
        ([(MEMBER, ACTIVATE), (OPERATOR, DEACTIVATE), (OPERATOR, ACTIVATE)], True),
        ([(OPERATOR, ACTIVATE), (OPERATOR, DEACTIVATE), (MEMBER, ACTIVATE)], False),
    ],
)
def test_a_member_clears_only_an_alarm_that_no_operator_has_raised(history: list[Any], stays: bool) -> None:
    state, follower = new_state(Store(Backend())), new_state(Store(Backend()))
    for caller, action in history:
        request(state, caller, action)
    received = Store(state.store.backend)
    follower.restore(received, LeaseStore(received))
    for one in (state, follower):
        request(one, MEMBER, DEACTIVATE)
        assert (one.alarms.is_on(NOSPACE, 1), one.alarms.is_automatic(1)) == (stays, False)


def test_who_raised_an_alarm_survives_a_restart_and_is_not_part_of_backups(tmp_path: Path) -> None:
    backend = open_backend(tmp_path / "store")
    state = new_state(Store(backend))
    request(state, MEMBER, ACTIVATE, 1)
    request(state, OPERATOR, ACTIVATE, 2)
    snapshot = state.snapshot()
    snapshot.changes.write()
    backend.end_flush(snapshot.changes)
    backend.close()
    backend = open_backend(tmp_path / "store")
    alarms = Alarms(Store(backend))
    assert (alarms.is_automatic(1), alarms.is_automatic(2)) == (True, False)
    assert [one.SerializeToString() for one in stored_alarms(backend)] == [b"\x08\x01\x10\x01", b"\x08\x02\x10\x01"]
    alarms.forget()
    alarms.load()
    assert (alarms.get(), alarms.is_automatic(1)) == ([], False)
    backend.close()


def test_a_client_cannot_pose_as_the_member_by_appending_a_caller_to_its_request() -> None:
    state = new_state(Store(Backend()))
    forged = log_pb2.Proposal(caller=log_pb2.Caller(member=True)).SerializeToString()
    encoded = rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=1, alarm=NOSPACE).SerializeToString()
    commit(state, encode_proposal(0, "alarm", encoded + forged))
    assert (state.alarms.is_on(NOSPACE, 1), state.alarms.is_automatic(1)) == (True, False)


@pytest.mark.parametrize("removal", [{"remove": 2}, {"sole": rpc_pb2.Member(ID=1)}], ids=["remove", "sole"])
@pytest.mark.parametrize(
    ("caller", "kind", "stays"), [(MEMBER, NOSPACE, False), (OPERATOR, NOSPACE, True), (MEMBER, CORRUPT, True)]
)
def test_a_removal_drops_only_the_automatic_alarm_of_that_member(
    removal: dict[str, Any], caller: Caller | None, kind: Any, stays: bool
) -> None:
    state = new_state(Store(Backend()))
    change_members(state, add=rpc_pb2.Member(ID=2, peerURLs=["http://n2:2380"]))
    request(state, MEMBER, ACTIVATE, 1)
    request(state, caller, ACTIVATE, 2, kind)
    change_members(state, **removal)
    for alarms in (state.alarms, Alarms(state.store)):
        assert (alarms.is_on(kind, 2), alarms.is_automatic(1)) == (stays, True)
    # The member may have proposed this before its removal.
    request(state, caller, ACTIVATE, 2, kind)
    assert state.alarms.is_on(kind, 2) == stays


# Quota


class Member:
    """A quota whose sizes the test sets. Its proposals are applied at once, unless they are `delayed`."""

    def __init__(self, max_bytes: int = 1000, used_bytes: int = 0, free_bytes: int = 1 << 40) -> None:
        self.state = new_state(Store(Backend()))
        self.store = Store(Backend())
        self.store.history.quota_bytes = used_bytes
        self.volume = FixedVolume(free_bytes)
        self.thread = Thread()
        self.proposed: list[int] = []
        self.delayed = False
        self.future: asyncio.Future[list[bytes]]
        fail_stop = FailStop(1)
        node = RaftNode(RaftConfig(id=1, random=random.Random(1)), ConfState(voters=(1,)), HardState(), [])
        self.space = DiskSpace(self.volume, self.store, confirm=unexpected, thread=self.thread.run)
        self.quota = Quota(
            node,
            self.store,
            self.state.alarms,
            self.space,
            DiskMonitor(election_ticks=10, tick_seconds=1.0),
            propose=self._propose,
            linearizable=settle,
            max_bytes=max_bytes,
            jobs=BackgroundJobs(fail_stop),
            thread=self.thread.run,
            fail_stop=fail_stop,
            memory=unlimited_budget(),
        )
        # A member raises the alarm only after it has accepted an entry, here the first one of its term.
        node.campaign()
        node.advance(node.ready())

    def _propose(self, operation: str, request: bytes, caller: Caller | None = None) -> asyncio.Future[list[bytes]]:
        self.proposed.append(rpc_pb2.AlarmRequest.FromString(request).action)
        self.future = asyncio.get_running_loop().create_future()
        if not self.delayed:
            commit(self.state, encode_proposal(0, operation, request, caller))
            self.future.set_result([])
        return self.future

    async def alarmed(self) -> bool:
        """Let some measurements pass, and return whether the alarm is active then."""
        for _ in range(3):
            await asyncio.sleep(MEASURE_SECONDS)
            self.quota.tick()
            self.space.tick()
            await settle()
        return self.state.alarms.is_on(NOSPACE, 1)


@pytest.mark.parametrize(
    "sizes", [{"used_bytes": 900}, {"max_bytes": -1, "used_bytes": MIB, "free_bytes": 64 * MIB + 100}]
)
async def test_a_request_that_exceeds_the_quota_or_the_disk_raises_the_alarm_once(sizes: dict[str, int]) -> None:
    member = Member(**sizes)
    assert not await member.alarmed()
    await member.quota.admit(99)
    for _ in range(2):
        with pytest.raises(errors.NoSpace):
            await member.quota.admit(100)
    assert await member.alarmed()
    assert member.proposed == [ACTIVATE]


@pytest.mark.parametrize("sizes", [{"used_bytes": 899}, {"max_bytes": -1, "free_bytes": 161 * MIB}])
async def test_a_request_that_is_too_large_for_a_member_with_room_raises_no_alarm(sizes: dict[str, int]) -> None:
    member = Member(**sizes)
    assert not await member.alarmed()
    with pytest.raises(errors.NoSpace):
        await member.quota.admit(100 * MIB)
    assert member.proposed == []


async def test_a_put_is_not_proposed_during_an_alarm_unless_catching_up_clears_it() -> None:
    member = Member()
    request(member.state, OPERATOR, ACTIVATE, 2)
    assert not member.quota.admits(1)
    with pytest.raises(errors.NoSpace):
        await member.quota.admit(1)
    asyncio.get_running_loop().call_soon(request, member.state, OPERATOR, DEACTIVATE, 2)
    await member.quota.admit(1)


async def test_applied_puts_do_not_take_the_reserve_while_expendable_files_are_deleted() -> None:
    member = Member(-1, free_bytes=64 * MIB)
    member.space.measure()
    assert member.space.delays_alarm
    assert member.quota.used_up
    member.quota.raise_alarm()
    assert member.proposed == [ACTIVATE]


async def test_the_alarm_is_cleared_below_90_percent_of_the_quota() -> None:
    member = Member(used_bytes=1000)
    member.quota.raise_alarm()
    for used_bytes, alarmed in ((900, True), (899, False), (999, False)):
        member.store.history.quota_bytes = used_bytes
        assert await member.alarmed() == alarmed
    assert member.proposed == [ACTIVATE, DEACTIVATE]


@pytest.mark.parametrize("max_bytes", [1 << 30, -1])
@pytest.mark.parametrize(
    ("used_mib", "keys_mib", "full_mib", "clear_mib"),
    [(500, 0, 64, 160), (500, 16, 64, 160), (500, 20, 80, 176), (500, 100, 196, 292), (10, 0, 64, 74), (0, 0, 64, 64)],
)
async def test_the_thresholds_of_the_disk_follow_from_the_keys_and_from_what_can_be_deleted(
    max_bytes: int, used_mib: int, keys_mib: int, full_mib: int, clear_mib: int
) -> None:
    member = Member(max_bytes, used_mib * MIB)
    member.store.index.live_bytes = keys_mib * MIB
    steps = (full_mib + 1, False), (full_mib, True), (clear_mib, True), (clear_mib + 1, False), (full_mib + 1, False)
    for free_mib, alarmed in steps:
        member.volume.free = free_mib * MIB
        assert await member.alarmed() == alarmed
    assert member.proposed == [ACTIVATE, DEACTIVATE]


async def test_the_last_inodes_are_reserved() -> None:
    member = Member(-1, 500 * MIB)
    for member.volume.inodes, alarmed in ((33, False), (32, True), (80, True), (81, False), (0, True)):
        assert await member.alarmed() == alarmed


@pytest.mark.parametrize(
    ("error", "inodes", "scarcest"),
    [(errno.ENOSPC, 0, "inodes"), (errno.ENOSPC, 1 << 30, "bytes"), (errno.EDQUOT, 1 << 30, "quota")],
)
async def test_a_failed_flush_counts_as_a_full_disk_until_it_succeeds(error: int, inodes: int, scarcest: str) -> None:
    member = Member(-1)
    assert not await member.alarmed()
    member.volume.inodes = inodes
    member.space.flush_ended(error, MIB)
    assert not member.quota.admits(1)
    assert await member.alarmed()
    assert (member.space.scarcest, member.space.missing_bytes["flush"]) == (scarcest, 9 * MIB)
    assert member.quota.flush_problem == scarcest
    member.volume.inodes = 1 << 30
    member.space.flush_ended(0, 0)
    assert not await member.alarmed()


async def test_the_receiver_of_a_store_forgets_that_its_disk_was_full() -> None:
    member = Member(-1, free_bytes=MIB)
    member.space.measure()
    member.volume.free = 1 << 40
    assert member.space.is_full
    member.space.check_reserve()
    assert not member.space.is_full


async def test_the_keys_that_the_compacted_revision_has_deleted_do_not_keep_the_alarm() -> None:
    member = Member(max_bytes=3000 * 300)
    for number in range(3000):
        finish(member.store.write_put(rpc_pb2.PutRequest(key=b"%300d" % number)))
    member.quota.raise_alarm()
    finish(member.store.write_delete_range(rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"\0")))
    assert await member.alarmed()
    member.store.compact(member.store.revision)
    while member.store.compaction_step():
        pass
    assert not await member.alarmed()
    assert member.quota.admits(1000)
    assert member.store.used_bytes < 100
    # The next compaction removes those deletions step by step.
    finish(member.store.write_put(rpc_pb2.PutRequest(key=b"next", value=bytes(1000))))
    member.store.compact(member.store.revision)
    used_bytes = member.store.used_bytes
    assert 1000 < used_bytes < 1200
    while member.store.compaction_step(700):
        assert member.store.used_bytes == used_bytes
    assert member.store.used_bytes == member.store.backend.size_in_use_bytes == used_bytes


@pytest.mark.plain_python("passes mocks as segments")
async def test_a_copy_takes_the_reserve_only_while_puts_are_refused_and_leaves_room_for_a_deletion() -> None:
    member = Member(-1, 500 * MIB)
    member.store.index.live_bytes = 100 * MIB
    for free_mib, copy_mib in ((216, 10), (196, 72), (216, 87), (40, 24), (296, 50)):
        member.volume.free = free_mib * MIB
        await member.alarmed()
        copies = [Mock(live_bytes=copy_mib * MIB + more, dead_bytes=1, file=None) for more in (-1000, 1000)]
        assert [member.space.missing_for_copy([one]) > 0 for one in copies] == [False, True]
        assert not member.quota.flush_problem


async def test_a_snapshot_needs_room_for_the_deletion_of_its_keys() -> None:
    space = Member(free_bytes=500 * MIB).space
    assert await space.make_room("snapshot", 300 * MIB, index_bytes=50 * MIB)
    assert not await space.make_room("snapshot", 300 * MIB, index_bytes=100 * MIB)


@pytest.mark.parametrize(
    ("free_mib", "new_mib", "is_read", "missing_mib"),
    [
        (67, 1, False, 0),
        (60, 40, False, 0),
        (50, 40, False, 6),
        (67, 1, True, 6),
        (67, 60, False, 65),
        (132, 60, False, 0),
    ],
)
@pytest.mark.plain_python("passes mocks as segments")
async def test_only_a_smaller_store_may_use_the_reserve(
    free_mib: int, new_mib: int, is_read: bool, missing_mib: int
) -> None:
    member = Member(free_bytes=free_mib * MIB)
    old = [Mock(file=Mock(path="old", values_bytes=52 * MIB, index_bytes=0))]
    member.store.backend.history.segments[:0] = old
    with member.space.reading("backup", old if is_read else []):
        assert await member.space.make_room("snapshot", new_mib * MIB) == (not missing_mib)
    assert member.space.missing_bytes["snapshot"] == missing_mib * MIB


async def test_fast_writes_do_not_use_up_the_reserve_between_two_measurements() -> None:
    member = Member(max_bytes=-1, free_bytes=200 * MIB)
    member.quota.tick()
    while member.volume.free > 0 and member.quota.admits(MIB):
        member.volume.free -= 2 * MIB
    assert member.volume.free == 64 * MIB


async def test_a_restarted_member_keeps_its_alarm_until_it_has_measured_its_disk() -> None:
    member = Member()
    request(member.state, MEMBER, ACTIVATE)
    member.thread.held = True
    assert await member.alarmed()
    member.thread.resume()
    assert not await member.alarmed()


async def test_a_member_does_not_try_to_clear_the_alarm_of_an_operator() -> None:
    member = Member()
    request(member.state, OPERATOR, ACTIVATE)
    assert await member.alarmed()
    assert member.proposed == []


async def test_clearing_is_proposed_again_only_after_the_previous_proposal_has_failed() -> None:
    member = Member()
    request(member.state, MEMBER, ACTIVATE)
    member.delayed = True
    assert await member.alarmed()
    assert member.proposed == [DEACTIVATE]
    member.delayed = False
    member.future.set_exception(errors.Timeout())
    assert not await member.alarmed()


async def test_an_entry_that_replaces_the_last_one_shows_that_a_member_follows() -> None:
    member, config = Member(free_bytes=MIB), RaftConfig(id=1, random=random.Random(1))
    old, new = (Entry(term, 1, EntryKind.NORMAL, b"") for term in (1, 2))
    member.quota.node = node = RaftNode(config, ConfState(voters=(1, 2, 3)), HardState(term=1), [old])
    assert not await member.alarmed()
    node.step(AppendEntries(sender=2, to=1, term=2, prev_log_index=0, prev_log_term=0, entries=(new,), commit=0))
    assert await member.alarmed()
