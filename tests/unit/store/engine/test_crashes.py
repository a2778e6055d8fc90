"""Power failures and disk errors at every operation. Afterwards, the store holds exactly one flush."""

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count

import pytest

from raftkv.simulation.world.disk import PowerCut
from raftkv.store.engine import LEASES, Backend, StoreDamaged, Unpacker, deltas, history, segment_file
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import compact
from tests.support.faults.recording_disk import RecordingDisk
from tests.unit.store.engine import stores
from tests.unit.store.engine.stores import DIRECTORY, open_store, put, small_store, state, unused_files

VALUE_BYTES = 400
"""Enough for a segment to have several sectors."""
SEEDS = range(6)


@pytest.fixture(autouse=True)
def tiny(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "SEGMENT_RECORDS", 3)
    monkeypatch.setattr(segment_file, "CHUNK_BYTES", 600)
    monkeypatch.setattr(deltas, "INLINE_BYTES", 50)
    monkeypatch.setattr(deltas, "MERGE_RATIO", 1)


class Scenario:
    """A flushed store, and work that takes it from the state `old` to the state `new`."""

    def __init__(self, seed: int) -> None:
        self.disk = RecordingDisk(seed)
        self.store = small_store(self.disk, VALUE_BYTES)
        self.old = self.new = state(self.store)
        self.prepare()
        self.disk.operations.clear()

    def prepare(self) -> None:
        pass

    def work(self) -> None:
        """Do the work, or repeat it after the disk was full."""
        raise NotImplementedError

    def check_reopened(self, *, completed: bool) -> None:
        store = open_store(self.disk)
        found = state(store)
        assert found == self.new or (found == self.old and not completed)
        assert not unused_files(self.disk, store.backend)
        self.disk.crash()
        assert state(open_store(self.disk)) == found, "what a start has seen is durable"


class Flushing(Scenario):
    """The flush adds two segments, drops another, and merges the delta files with a change of a table."""

    def prepare(self) -> None:
        put(self.store, b"cgha", VALUE_BYTES)
        self.store.backend.put(LEASES, b"other", bytes(1000))
        compact(self.store, self.store.revision)
        self.new = state(self.store)
        self.flush = self.store.begin_flush()
        assert (len(self.flush.pending), len(self.flush.obsolete)) == (2, 1)
        assert self.flush.deltas.parts

    def work(self) -> None:
        self.flush.write()
        self.store.backend.end_flush(self.flush)


class Rewriting(Scenario):
    def prepare(self) -> None:
        self.store.backend.put(LEASES, b"other", b"")
        self.new = state(self.store)
        self.flush = None

    def work(self) -> None:
        backend = self.store.backend
        while (rewrite := backend.begin_defragment()) is not None:
            try:
                rewrite.write()
            finally:
                backend.end_rewrite(rewrite)
        self.flush = self.flush or backend.begin_flush()
        self.flush.write()
        backend.end_flush(self.flush)


class Receiving(Scenario):
    def prepare(self) -> None:
        sender = small_store(RecordingDisk(), VALUE_BYTES + 1)
        put(sender, b"xyz")
        sender.flush()
        self.new, self.stream = state(sender), stores.packed(sender.backend)
        self.received: Backend | None = None

    def receive(self) -> Backend:
        unpacker = Unpacker(self.disk, DIRECTORY, 2)
        try:
            return stores.unpack(unpacker, self.stream)
        except Exception as error:
            if not isinstance(error, PowerCut):
                unpacker.discard()
            raise

    def work(self) -> None:
        self.received = self.received or self.receive()
        previous = self.store.backend
        self.received.install(previous)
        previous.remove()
        self.store.replace(Store(self.received))


SCENARIOS = pytest.mark.parametrize("kind", [Flushing, Rewriting, Receiving])


def operations_of(kind: type[Scenario]) -> list[tuple[str, int]]:
    """Return each disk operation of a scenario, with the number of earlier ones of its kind."""
    scenario = kind(0)
    scenario.work()
    names = scenario.disk.operations
    assert {"create", "write", "sync", "sync_directory", "rename", "remove"} <= set(names)
    return [(name, names[:at].count(name)) for at, name in enumerate(names)]


@pytest.mark.slow
@SCENARIOS
@pytest.mark.parametrize("ending", ["crash", "kill"])
def test_an_interruption_at_any_operation_leaves_one_flush(kind: type[Scenario], ending: str) -> None:
    for after in range(len(operations_of(kind)) + 1):
        for seed in SEEDS:
            scenario, completed = kind(100 * after + seed), False
            scenario.disk.cut_power(after=after)
            with suppress(PowerCut):
                scenario.work()
                completed = True
            getattr(scenario.disk, ending)()
            scenario.check_reopened(completed=completed)
    assert completed


@pytest.mark.slow
@SCENARIOS
def test_an_io_error_at_any_operation_is_reported_and_leaves_one_flush(kind: type[Scenario]) -> None:
    for seed, (name, after) in enumerate(operations_of(kind)):
        for ending in ("crash", "kill"):
            scenario = kind(seed)
            scenario.disk.fail(name, errno.EIO, after=after)
            error = ""
            try:
                scenario.work()
            except (OSError, StoreDamaged) as raised:
                error = str(raised)
            # Values that could not be read together are read again, one by one.
            assert "Input/output error" in error or (kind, name, error) == (Rewriting, "read", "")
            getattr(scenario.disk, ending)()
            scenario.check_reopened(completed=not error)


@pytest.mark.slow
@SCENARIOS
def test_work_that_finds_the_disk_full_can_be_repeated(kind: type[Scenario]) -> None:
    for seed, (name, after) in enumerate(operations_of(kind)):
        if name in ("open", "read", "remove"):
            continue
        scenario = kind(seed)
        served = state(scenario.store)
        scenario.disk.fail(name, errno.ENOSPC, after=after)
        with pytest.raises(OSError, match="No space"):
            scenario.work()
        assert state(scenario.store) == served
        scenario.work()
        assert state(scenario.store) == scenario.new
        assert not unused_files(scenario.disk, scenario.store.backend)
        scenario.disk.crash()
        scenario.check_reopened(completed=True)


@contextmanager
def before_operation(disk: RecordingDisk, number: int, action: Callable[[], None]) -> Iterator[None]:
    """Act before the disk operation with this number, or at the end. Renames are skipped, as they hold a lock."""
    numbers, pending = count(), [action]

    def before(operation: str) -> None:
        if operation != "rename" and next(numbers) == number:
            pending.pop()()

    disk.before = before
    yield
    disk.before = lambda operation: None
    if pending:
        action()


@pytest.mark.slow
@pytest.mark.parametrize("failing", [None, "rename", "sync_directory"])
def test_a_flush_that_a_received_store_overtakes_loses_nothing(failing: str | None) -> None:
    """The flush reports success, so the disk must hold its state or the later one, also if the installation fails."""

    def check(number: int, seed: int) -> None:
        scenario, sender = Flushing(seed), Receiving(seed)
        disk = scenario.disk
        received = stores.unpack(Unpacker(disk, DIRECTORY, 2), sender.stream)

        def install() -> None:
            if failing:
                disk.fail(failing, errno.EIO)
            with suppress(OSError):
                received.install(scenario.store.backend)

        with before_operation(disk, number, install):
            scenario.flush.write()
        disk.crash()
        found = state(open_store(disk))
        assert found == sender.new or (failing and found == scenario.new)

    for number in range(len(operations_of(Flushing))):
        check(number, number)


def test_a_start_that_is_interrupted_loses_nothing() -> None:
    for after in range(8):
        scenario = Receiving(after)
        scenario.receive()
        scenario.disk.kill()
        backend = Backend(DIRECTORY, scenario.disk, manifest="manifest.received")
        scenario.disk.cut_power(after=after)
        with suppress(PowerCut):
            backend.tidy()
        scenario.disk.crash()
        scenario.check_reopened(completed=after > 1)
