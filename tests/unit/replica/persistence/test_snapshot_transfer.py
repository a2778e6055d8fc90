"""A failed transfer of a snapshot is repeated after growing pauses, and the log is kept for it until it succeeds."""

import asyncio
from itertools import pairwise
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.raft import InstallSnapshot
from raftkv.replica.persistence.disk_space import SNAPSHOT, STALL_SECONDS, DiskSpace
from raftkv.replica.persistence.snapshot_files import StoreCopy
from raftkv.replica.persistence.snapshot_transfer import (
    HOLD_SECONDS,
    REPAIR_TERM,
    RETRY_SECONDS,
    IncomingSnapshots,
    OutgoingSnapshots,
)
from raftkv.store.mvcc import Store
from raftkv.transport.peer.snapshot import Read, TransferInterrupted
from tests.support.builders.store_steps import open_backend
from tests.support.replica.stores import NEW, copy_of, make_store
from tests.support.replica.threads import Thread

pytestmark = pytest.mark.loop("virtual")

PEER = 2


class Sender:
    """Transfers of one member to a peer that fails a number of times."""

    def __init__(self, directory: Path, failures: int) -> None:
        make_store(directory, NEW, 5)
        with copy_of(directory) as copy:
            self.message = InstallSnapshot(1, PEER, 5, copy.metadata())
        self.backend = open_backend(directory / "store")
        self.failures = failures
        self.error = ConnectionError
        self.matched: int | None = 0
        self.reported: list[tuple[float, bool]] = []
        self.ended = asyncio.Event()
        store = Store(self.backend)
        self.space = DiskSpace(None, store, confirm=pytest.fail, thread=pytest.fail)
        self.pauses: list[float] = []
        """Seconds before each acknowledgement of the peer."""
        self.transfers = OutgoingSnapshots(
            store,
            space=self.space,
            match_indexes=lambda: {} if self.matched is None else {PEER: self.matched},
            send_snapshot=self._send,
            report=self.report_snapshot,
            fetch_value=lambda wanted: pytest.fail("no value is damaged"),
            thread=Thread().run,
        )

    def report_snapshot(self, peer: int, ok: bool) -> None:
        assert peer == PEER
        self.reported.append((asyncio.get_running_loop().time(), ok))
        self.ended.set()

    async def _send(self, message: InstallSnapshot, copy: StoreCopy, read: Read) -> None:
        assert message.metadata.index == NEW
        assert copy.index_bytes > 0
        await read(0, 100)
        for pause in self.pauses:
            await asyncio.sleep(pause)
            self.space.tick()
            await asyncio.sleep(0)
            copy.on_progress()
        if self.failures:
            self.failures -= 1
            raise self.error("the peer went away")

    async def transfer(self) -> None:
        """Request a transfer and wait until its outcome is reported, as Raft does."""
        self.ended.clear()
        self.transfers.send(self.message)
        # A second request during the transfer has no effect.
        self.transfers.send(self.message)
        await self.ended.wait()

    async def close(self) -> None:
        await self.transfers.close()
        self.backend.close()


async def test_a_failed_transfer_is_repeated_after_growing_pauses(tmp_path: Path) -> None:
    sender = Sender(tmp_path, failures=7)
    for _ in range(8):
        await sender.transfer()
    times = [0.0, *(time for time, _ in sender.reported)]
    pauses = [later - earlier for earlier, later in pairwise(times)]
    first, longest = RETRY_SECONDS
    assert [round(pause) for pause in pauses] == [first, 2, 4, 8, 16, longest, longest, 0]
    assert [ok for _, ok in sender.reported] == [False] * 7 + [True]
    # After a successful transfer, the pause is as short as at first.
    sender.failures = 1
    await sender.transfer()
    assert round(sender.reported[-1][0] - sender.reported[-2][0]) == first
    times = sender.transfers.sent[PEER]
    assert (times.successes, times.failures, times.under_way, sum(times.seconds.counts)) == (1, 8, 0, 1)
    await sender.close()


async def test_a_transfer_that_has_made_progress_resets_the_pause(tmp_path: Path) -> None:
    sender = Sender(tmp_path, failures=6)
    for error in [ConnectionError] * 3 + [TransferInterrupted] * 2 + [ConnectionError]:
        sender.error = error
        await sender.transfer()
    times = [0.0, *(time for time, _ in sender.reported)]
    assert [round(later - earlier) for earlier, later in pairwise(times)] == [1, 2, 4, 1, 1, 2]
    await sender.close()


async def test_the_log_is_kept_until_the_peer_has_caught_up_or_a_time_limit(tmp_path: Path) -> None:
    sender = Sender(tmp_path, failures=1)
    transfer = asyncio.ensure_future(sender.transfer())
    await asyncio.sleep(0)
    assert sender.transfers.holding(NEW + 1)
    await transfer
    assert not sender.transfers.holding(NEW + 1)
    await sender.transfer()
    sender.matched = NEW
    assert sender.transfers.holding(NEW + 1)
    sender.matched = NEW + 1
    assert not sender.transfers.holding(NEW + 1)
    await sender.transfer()
    sender.matched = NEW
    await asyncio.sleep(HOLD_SECONDS / 2)
    assert sender.transfers.holding(NEW + 1)
    await asyncio.sleep(HOLD_SECONDS + 1)
    assert not sender.transfers.holding(NEW + 1)
    await sender.close()


async def test_the_log_is_kept_while_the_peer_gains_on_the_entries_of_a_long_transfer(tmp_path: Path) -> None:
    sender = Sender(tmp_path, failures=0)
    await sender.transfer()
    for fetched in range(1, 5):
        sender.matched = NEW + 200 * fetched
        assert sender.transfers.holding(NEW + 1000 + 100 * fetched)
        await asyncio.sleep(HOLD_SECONDS * 0.6)
    # It still fetches entries, but no faster than they are written.
    for fetched, held in ((5, True), (6, False)):
        sender.matched = NEW + 200 * fetched
        assert sender.transfers.holding(sender.matched + 600) == held
        await asyncio.sleep(HOLD_SECONDS * 0.6)
    await sender.close()


@pytest.mark.parametrize(("pause", "ok"), [(STALL_SECONDS - 1, True), (STALL_SECONDS + 1, False)])
async def test_a_transfer_that_holds_needed_space_ends_only_if_its_peer_stalls(
    tmp_path: Path, pause: float, ok: bool
) -> None:
    sender = Sender(tmp_path, 0)
    sender.pauses, sender.space.missing_bytes[SNAPSHOT] = [pause] * 3, 1
    await sender.transfer()
    assert ([outcome for _, outcome in sender.reported], sender.space.held_bytes()) == ([ok], {})
    await sender.close()


async def test_the_values_of_an_incoming_store_take_no_memory() -> None:
    memory = MemoryBudget(Limits(1 << 20, limited=True))
    transfers = IncomingSnapshots(
        accept=Mock(),
        install=Mock(),
        space=Mock(make_room=AsyncMock()),
        purpose="",
        thread=Thread().run,
        fail=Mock(),
        memory=memory,
    )
    snapshot = transfers.begin(Mock(sender=PEER))
    await snapshot.reserve(1 << 30, 1000)
    assert memory.used_bytes == 1000
    snapshot.abandon()
    await transfers.close()
    assert memory.used_bytes == 0


@pytest.mark.parametrize(("term", "warnings"), [(5, 1), (REPAIR_TERM, 0)])
async def test_a_repeated_snapshot_is_reported_once_unless_it_is_a_repair(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, term: int, warnings: int
) -> None:
    sender = Sender(tmp_path, failures=0)
    await sender.transfer()
    sender.failures, sender.message = 3, InstallSnapshot(1, PEER, term, sender.message.metadata)
    for _ in range(4):
        await sender.transfer()
    await sender.close()
    assert caplog.text.count("needs another snapshot") == warnings
