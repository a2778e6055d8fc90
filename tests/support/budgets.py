"""Accounts, budgets and schedulers without a limit, for tests that are not about overload."""

from typing import Any

from raftkv.load.accounts import Account
from raftkv.load.memory import Holding, MemoryBudget, unlimited_budget
from raftkv.load.scheduler import Scheduler
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.transport.http import ServerLoad

__all__ = ["read_scheduler", "server_load", "unlimited_account", "unlimited_budget", "unlimited_holding"]


def unlimited_account() -> Account:
    """Return the account of a client that has a budget to itself."""
    return Account(unlimited_budget())


def unlimited_holding() -> Holding:
    """Return a holding that never has to shrink."""
    return Holding(unlimited_budget())


def read_scheduler(budget: int | None = None, memory: MemoryBudget | None = None) -> ReadScheduler:
    """Return a scheduler that reads the disk without threads. `budget` is the cost of its reads in one iteration."""
    return ReadScheduler(budget=budget, memory=memory or unlimited_budget(), groups=Scheduler())


def server_load(memory: MemoryBudget | None = None, scheduler: Scheduler | None = None, **options: Any) -> ServerLoad:
    """Return the load of a port. `options` are further arguments of `ServerLoad`."""
    return ServerLoad(memory or unlimited_budget(), scheduler or Scheduler(), **options)
