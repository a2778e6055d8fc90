"""Mutants of the store: how entries are applied, flushed and sent as snapshots."""

from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any
from unittest.mock import patch

from raftkv.pb import log_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.ready_loop import ReadyLoop
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.replica.persistence.snapshot_transfer import IncomingSnapshots
from raftkv.replica.reads import shared_ranges
from raftkv.replica.state.state_machine import _APPLIED, ReplicatedState, applied_position, set_applied_position
from raftkv.simulation.options import RECORDED_SEEDS
from raftkv.simulation.world.disk import FaultyFile
from raftkv.store.engine import META, Backend, Flush, Rewrite, StoreDamaged, deltas
from raftkv.store.engine.files import Files
from raftkv.store.engine.segment import Segment
from raftkv.store.mvcc.keyspace import Keyspace
from raftkv.store.mvcc.store import Store
from raftkv.store.mvcc.txn import TxnExecutor
from raftkv.store.mvcc.view import ReadView
from tests.simulation.mutants.registry import replaces, searched, staged

# Reading


@searched("I11", seeds=40, first=2)
@replaces(Keyspace, "unchanged_since")
def stale_shared_range(original: Any) -> Any:
    """The shared response to a range is used again after one of its keys has changed."""
    return lambda self, span, position: True


@searched("I11", seeds=40, first=2)
@replaces(shared_ranges, "interval")
def shared_range_ignores_its_first_key(original: Any) -> Any:
    """The shared response to a range is used again after its first key has changed."""
    return lambda key, range_end: original(key + b"\0", range_end)


# Applying


@searched(seeds=2000, seconds=8, soak=True)
@replaces(Applier, "_run_tasks")
def applied_index_ahead(original: Any) -> Any:
    """The stored applied index is one entry ahead of the stored data (etcd 3.5.0, #13766)."""

    def run_steps(self: Applier) -> Any:
        state = self.state
        if not state.applying and len(self._committed) > 1:
            entry = self._committed[0]
            set_applied_position(state.store, entry.index, entry.term)
            if not flushers[state].busy:
                flushers[state].begin()
        return original(self)

    def remember(self: Flusher) -> None:
        create(self)
        flushers[self.state] = self

    flushers: dict[ReplicatedState, Flusher] = {}
    create = Flusher.__post_init__
    Flusher.__post_init__ = remember
    return run_steps


@searched(seeds=2000, seconds=8, soak=True)
@replaces(Keyspace, "begin_flush")
def revision_not_persisted(original: Any) -> Any:
    """A restarted member takes its revision from the newest record, which may be compacted (etcd #17780)."""
    return lambda self: self.backend.begin_flush()


@searched("I21", seeds=40, first=2)
@replaces(ReadyLoop, "_handle")
def proposes_twice(original: Any) -> Any:
    """Proposals that an earlier leader has received are also sent to the next one (etcd #14890, in the server)."""

    def handle(self: ReadyLoop, ready: Any) -> None:
        original(self, ready)
        if ready.leader:
            self.proposals._queued += [call for call in self.proposals._waiting.values() if call.term]

    return handle


@searched(seeds=2000, seconds=8, soak=True)
@replaces(TxnExecutor, "_decide")
def unchecked_txn_ranges(original: Any) -> Any:
    """A transaction writes before it finds that a revision it reads is compacted (etcd #18667)."""

    def decide(self: TxnExecutor, view: Any, request: Any) -> Any:
        limits = view._compacted, view.revision
        view._compacted, view.revision = 0, 1 << 62
        branch = yield from original(self, view, request)
        view._compacted, view.revision = limits
        return branch

    return decide


@searched(seeds=2000, faults="overload,slow-cpu", soak=True)
@replaces(Store, "read_range")
def inconsistent_range_batches(original: Any) -> Any:
    """A range that is read in batches includes writes made after its first batch."""

    def newest(self: Store, span: Any, position: int, *arguments: Any) -> Any:
        return Keyspace.batch_at(self, span, self.position, *arguments)

    def read_range(self: Store, request: Any, response: Any) -> Any:
        task = original(self, request, response)
        while True:
            with nullcontext() if request.revision else patch.object(Store, "batch_at", newest):
                step = next(task, None)
            if step is None:
                return
            yield step

    return read_range


@searched("I11", "I14", seeds=40, faults="slow-entry")
@replaces(ReadView, "__init__")
def reads_see_part_of_a_revision(original: Any) -> Any:
    """A read includes the records of a write that is still in progress."""

    def init(self: ReadView, keyspace: Any, *arguments: Any) -> None:
        original(self, keyspace, *arguments)
        self.now = keyspace.history.end

    return init


@searched("I5", seeds=40, faults="slow-entry")
@replaces(Flusher, "begin")
def flushes_part_of_a_revision(original: Any) -> Any:
    """A flush does not wait for the end of the entry in progress."""

    def begin(self: Flusher) -> None:
        state = self.state
        with patch.object(state, "_applying", None), patch.object(state.store, "position", state.store.history.end):
            original(self)

    return begin


# The store's files


@searched("I24", seeds=20, faults="torn-flush", first=2)
@replaces(Rewrite, "write")
def does_not_sync_segments(original: Any) -> Any:
    """A manifest names a segment that is not synced."""

    def write(self: Rewrite) -> None:
        with patch.object(FaultyFile, "sync", lambda _: None):
            original(self)

    return write


@searched("I24", seeds=40, faults="torn-flush", first=RECORDED_SEEDS + 3)
@replaces(deltas, "_write")
def does_not_sync_deltas(original: Any) -> Any:
    """A manifest names a delta file that is not synced."""

    def write(*arguments: Any) -> Any:
        with patch.object(FaultyFile, "sync", lambda _: None):
            return original(*arguments)

    return write


def _skips_directory_sync(original: Any, skipped: int) -> Any:
    def commit(self: Files, *arguments: Any) -> None:
        syncs = [self.disk.sync_directory] * 2
        syncs[skipped] = lambda path: None
        with patch.object(self.disk, "sync_directory", lambda path: syncs.pop(0)(path)):
            original(self, *arguments)

    return commit


@searched("I24", seeds=40, faults="torn-commit", first=11)
@replaces(Files, "commit")
def no_directory_sync_before_rename(original: Any) -> Any:
    """A manifest may become durable before the names of its new segments."""
    return _skips_directory_sync(original, 0)


@searched("I24", seeds=40, faults="torn-flush", first=13)
@replaces(Files, "commit")
def no_directory_sync_after_rename(original: Any) -> Any:
    """A flush ends before the rename of its manifest is durable."""
    return _skips_directory_sync(original, 1)


@searched("I24", seeds=40, faults="torn-commit", first=4)
@replaces(Flush, "write")
def removes_segments_early(original: Any) -> Any:
    """Segments are removed before the manifest without them is durable."""

    def write(self: Flush) -> None:
        for path in self.obsolete:
            self._files.remove(path)
        original(self)

    return write


@searched("I29", seeds=40, faults="torn-flush", first=6)
@replaces(Files, "remove_others")
def leaves_files_behind(original: Any) -> Any:
    """A start does not remove the files of an interrupted flush or snapshot."""
    return lambda self, kept: None


@searched("I5", "I11", "I14", "I24", "I61", "DecodeError", seeds=40, faults="store-damage", first=4)
@replaces(Segment, "verified")
def does_not_verify_values(original: Any) -> Any:
    """A value is used without comparing its checksum."""
    return lambda self, row, value: value


@searched("I5", "I26", seeds=40, faults="store-damage", first=12)
@replaces(ReplicatedState, "_apply_batch")
def damage_becomes_a_result(original: Any) -> Any:
    """A write that needs a damaged value fails on that member, which continues with the next entry."""

    def apply_batch(self: ReplicatedState, proposals: Sequence[Any], term: int) -> Any:
        for proposal in proposals:
            try:
                yield from original(self, [proposal], term)
            except StoreDamaged as error:
                self.results.failed(proposal, error)

    return apply_batch


# Snapshots and defragmentation


@searched("I5", "I24", seeds=60, faults="overtaken-flush", first=5)
@replaces(Files, "supersede")
def flushes_over_snapshot(original: Any) -> Any:
    """A flush of the previous store replaces the manifest of one that was received in the meantime."""

    def supersede(self: Files) -> None:
        original(self)
        self._replaced = False

    return supersede


@searched("I5", "I24", seeds=120, faults="defragmentation,isolation,crash", first=3)
@replaces(Reclaimer, "_defragment")
def defragments_over_snapshot(original: Any) -> Any:
    """A defragmented store replaces the one that a snapshot installed in the meantime (etcd #20271)."""

    async def defragment(self: Reclaimer) -> Any:
        backend = self.store.backend
        manifest, _ = backend.durable
        sizes = await original(self)
        if backend is not self.store.backend:
            await self.jobs.in_thread(self.flush_thread, partial(self.store.backend.files.commit, manifest))
        return sizes

    return defragment


@searched("I5", "I24", seeds=120, faults="defragmentation,isolation,crash", first=4)
@replaces(Backend, "begin_flush")
def defragments_without_applied_index(original: Any) -> Any:
    """The flush that commits rewritten segments lacks the applied index (etcd PR 14685)."""

    def begin_flush(self: Backend) -> Any:
        flush = original(self)
        if flush.obsolete:
            flush.tables[META] = {key: value for key, value in self.scan(META) if key != _APPLIED}
        return flush

    return begin_flush


@searched("I5", "I24", seeds=120, faults="defragmentation,isolation,crash", first=4)
@replaces(ReplicatedState, "apply")
def role_changes_keep_applied_index(original: Any) -> Any:
    """An entry that changes only roles does not advance the stored applied index (etcd #11651)."""

    def changes_only_roles(entry: Entry) -> bool:
        if entry.kind is EntryKind.CONF_CHANGE or not entry.data:
            return False
        proposals = log_pb2.Batch.FromString(entry.data).proposals
        return all(proposal.WhichOneof("operation") in ("role_add", "role_delete") for proposal in proposals)

    def apply(self: ReplicatedState, entry: Entry) -> Any:
        stored = applied_position(self.store.backend)
        yield from original(self, entry)
        if changes_only_roles(entry):
            set_applied_position(self.store, *stored)

    return apply


@searched("I5", seeds=120, faults="defragmentation,isolation,crash", first=37)
@replaces(ReplicatedState, "_load")
def snapshots_keep_old_users(original: Any) -> Any:
    """A member that installs a snapshot keeps the users and roles it had before (etcd #14571)."""

    def load(self: ReplicatedState) -> None:
        if not hasattr(self, "index"):
            original(self)
        self.index, self.term = applied_position(self.store.backend)
        self.alarms.load()

    return load


@staged("tests/unit/replica/test_known_bugs.py")
@replaces(IncomingSnapshots, "begin")
def accepts_concurrent_snapshots(original: Any) -> Any:
    """A member accepts a snapshot while it receives another one (etcd #18055)."""

    def begin(self: IncomingSnapshots, message: Any) -> Any:
        self.idle.set()
        return original(self, message)

    return begin


@searched(seeds=2000, seconds=8, soak=True)
@replaces(ReplicatedState, "_load")
def stale_applied_index_after_snapshot(original: Any) -> Any:
    """The applied index in memory survives the installation of a snapshot (etcd PR 13933)."""

    def load(self: ReplicatedState) -> None:
        if not hasattr(self, "index"):
            original(self)

    return load
