"""A follower applies committed entries while its log waits for the disk (docs/design.md#slow-disks)."""

import asyncio
import errno
from pathlib import Path

import pytest

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import AppendEntries, Entry, EntryKind
from raftkv.replica.runtime.failures import StateDiffers
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.replica.controlled import Follower, follower, iterations, put, until
from tests.support.replica.stores import contents, generations, make_store

pytestmark = pytest.mark.loop("virtual")

FLUSHED, ALL = (1, 1, {b"1"}), (3, 1, {b"3"})
"""The `contents` of the store without and with the entries that `run_ahead` applies early."""


async def run_ahead(member: Follower) -> None:
    """Flush entry 1. Then apply entry 2, whose write stalls, and entry 3, whose write has not begun."""
    await member.apply(put(b"k", b"1"))
    await member.flush()
    member.log.held = True
    await member.apply(put(b"k", b"2"))
    await member.apply(put(b"k", b"3"))
    assert member.replica.node.log.durable == 1


def logged(directory: Path) -> int:
    wal, found = Wal.open(OsDisk(), str(directory / "wal"))
    wal.close()
    return len(found.entries)


async def test_flushes_defragmentations_and_base_backups_wait_for_the_log(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await run_ahead(member)
        await member.compact()

        async def pack() -> None:
            async with member.components.archive_source.pack_store():
                pass

        calls = member.flush(), member.api.maintenance.defragment(), pack()
        done, waiting = await asyncio.wait([asyncio.ensure_future(call) for call in calls], timeout=5)
        assert (done, contents(tmp_path)) == (set(), FLUSHED)
        member.log.resume()
        await asyncio.gather(*waiting)
        assert contents(tmp_path) == (4, 1, {b"3"})


async def test_applying_pauses_at_the_limit_until_the_log_continues(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await run_ahead(member)
        member.commit(*[[put(b"k", bytes(1 << 20))]] * 17)
        await asyncio.sleep(1)
        assert member.state.index == 3 + 15
        member.log.resume()
        await until(lambda: member.caught_up)


ADD = log_pb2.ConfChange(add=rpc_pb2.Member(ID=9, peerURLs=["http://m9:2380"], isLearner=True)).SerializeToString()


@pytest.mark.parametrize(
    "entry", [Entry(1, 4, EntryKind.CONF_CHANGE, ADD), Entry(2, 4, EntryKind.NORMAL, b"")], ids=["members", "term"]
)
async def test_a_change_of_the_members_or_the_term_waits_for_the_log(tmp_path: Path, entry: Entry) -> None:
    async with follower(tmp_path) as member:
        await run_ahead(member)
        entries = [entry, Entry(entry.term, 5, EntryKind.NORMAL, b"")]
        member.replica.inbox.receive(
            AppendEntries(sender=1, to=2, term=entry.term, prev_log_index=3, prev_log_term=1, entries=entries, commit=5)
        )
        await iterations()
        assert member.state.index == 3
        member.log.resume()
        await until(lambda: member.state.index == 5)


async def test_a_damaged_member_gets_no_hash_from_one_whose_log_is_stalled(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await run_ahead(member)
        await member.apply(log_pb2.Proposal(state_check={}))
        with pytest.raises(StatusError, match="no hash at index 4"):
            await member.components.repairs.hash_at(4)
        member.log.resume()
        assert (await member.components.repairs.hash_at(4)).digest


async def test_a_snapshot_ends_the_flush_that_waits_for_the_log(tmp_path: Path) -> None:
    make_store(tmp_path / "leader", 20, 5)
    async with follower(tmp_path) as member:
        await run_ahead(member)
        installed = asyncio.ensure_future(member.install(tmp_path / "leader"))
        await iterations()
        flushed = asyncio.ensure_future(member.flush())
        member.replica.inbox.receive(
            AppendEntries(
                sender=1,
                to=2,
                term=5,
                prev_log_index=20,
                prev_log_term=5,
                entries=[Entry(5, 21, EntryKind.NORMAL, b"")],
                commit=21,
            )
        )
        await iterations()
        assert (member.state.index, flushed.done()) == (3, False)
        member.log.resume()
        await asyncio.gather(installed, flushed)
    assert contents(tmp_path) == (21, 19, {b"5"})
    assert generations(tmp_path) == {"manifest", "2"}


@pytest.mark.slow
@pytest.mark.parametrize("flushing", [False, True])
@pytest.mark.parametrize("differs", [False, True])
async def test_a_shutdown_completes_the_log_and_then_flushes(tmp_path: Path, flushing: bool, differs: bool) -> None:
    async with follower(tmp_path, fails=differs) as member:
        await run_ahead(member)
        if flushing:
            member.components.flusher.begin()
        if differs:
            member.replica.fail_stop.fail(StateDiffers("in this test"))
    assert (logged(tmp_path), contents(tmp_path)) == (3, ALL)


@pytest.mark.parametrize("written", [0, 1])
async def test_a_shutdown_flushes_nothing_if_the_log_fails(tmp_path: Path, written: int) -> None:
    """The member has already failed for another reason, after which it would flush."""
    async with follower(tmp_path, fails=True) as member:
        await run_ahead(member)
        member.replica.fail_stop.fail(StateDiffers("in this test"))
        closed = asyncio.ensure_future(member.replica.close())
        if written:
            member.log.resume()
            member.log.held = True
        await iterations()
        _, done = member.log.waiting.pop()
        done(OSError(errno.EIO, "Input/output error"))
        await closed
    assert (logged(tmp_path), contents(tmp_path)) == (1 + written, FLUSHED)
