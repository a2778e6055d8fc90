"""The order in which the memory budget meets a shortage."""

from unittest.mock import Mock

import pytest

from raftkv.load.memory import FRAGMENTED, MEASURED_BYTES, Holding, MemoryBudget
from raftkv.load.policy import Limits
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_budget


def test_caches_are_dropped_before_a_call_waits() -> None:
    budget = MemoryBudget(Limits(100, 20))
    budget.reserve(100)
    assert not budget.has_room()
    budget.reclaimers.append(budget.release)
    assert budget.has_room(30)
    assert budget.used_bytes == 70


def test_a_release_wakes_each_waiter_once() -> None:
    budget, wake = unlimited_budget(), Mock()
    budget.reserve(2)
    for step in (lambda: budget.wake_on_release(wake), lambda: budget.release(1)):
        step()
        step()
    wake.assert_called_once()


def test_a_holding_displaces_clients_but_leaves_the_reserve() -> None:
    budget = MemoryBudget(Limits(100, 20, limited=True))
    budget.on_shortage = evict = Mock()
    budget.reserve(100)
    Holding(budget).resize(1000)
    assert (budget.used_bytes, evict.call_count) == (200, 1)


def test_holdings_end_with_their_replica() -> None:
    budget = MemoryBudget(Limits(100, 20, limited=True))
    old = Holding(budget)
    old.resize(50)
    budget.release_holdings()
    Holding(budget).resize(7)
    old.resize(0)
    assert budget.used_bytes == 7


def test_the_allowance_of_a_holding_shrinks_after_a_shortage() -> None:
    budget = MemoryBudget(Limits(100, 20, limited=True))
    log = Holding(budget)
    log.resize(log.allowance())
    assert not budget.has_room(51)
    assert [log.allowance(), log.allowance()] == [20, 50]


def test_the_process_is_measured_as_small_reservations_add_up() -> None:
    budget = MemoryBudget(Limits(UNLIMITED), fits=lambda size: False)
    assert budget.has_room()
    budget.reserve(MEASURED_BYTES)
    assert not budget.has_room()
    assert budget.has_room(essential=True)


def test_caches_are_dropped_if_only_the_measurement_shows_a_shortage() -> None:
    budget, drop = MemoryBudget(Limits(10 * MEASURED_BYTES, 20), fits=lambda size: False), Mock()
    budget.reclaimers.append(drop)
    budget.reserve(MEASURED_BYTES)
    assert not budget.has_room(MEASURED_BYTES)
    drop.assert_called_once_with(MEASURED_BYTES)


class Process:
    """A budget of 100 MiB, in a process that holds `uncounted_mib` more than it counts."""

    def __init__(self, counted_mib: int, uncounted_mib: int) -> None:
        self.uncounted_mib = uncounted_mib
        self.budget = MemoryBudget(Limits(100 << 20, 20 << 20, limited=True), self._fits)
        self.budget.reserve(counted_mib << 20)

    def _fits(self, size: int) -> bool:
        return size + (self.uncounted_mib << 20) <= self.budget.free_bytes


@pytest.mark.parametrize(
    ("counted_mib", "uncounted_mib", "wanted_mib", "blamed"),
    [(10, 95, 2, True), (10, 30, 70, True), (70, 29, 2, True), (80, 19, 2, False), (99, 50, 2, False)],
)
def test_a_refusal_names_fragmentation_only_if_much_uncounted_memory_has_caused_it(
    counted_mib: int, uncounted_mib: int, wanted_mib: int, blamed: bool, caplog: pytest.LogCaptureFixture
) -> None:
    budget = Process(counted_mib, uncounted_mib).budget
    assert not budget.is_fragmented()
    for _ in range(2):
        assert not budget.has_room(wanted_mib << 20)
        message = budget.refusal("calls").message
        assert message == "raftkv: too many calls" + f"; {FRAGMENTED}" * blamed
    assert (budget.is_fragmented(), caplog.text.count(FRAGMENTED)) == (blamed, int(blamed))


def test_memory_that_has_returned_is_no_longer_blamed() -> None:
    process = Process(10, 95)
    assert not process.budget.has_room(2 << 20)
    assert FRAGMENTED in process.budget.refusal("calls").message
    process.uncounted_mib = 5
    assert not process.budget.is_fragmented()
    assert FRAGMENTED not in process.budget.refusal("calls").message
