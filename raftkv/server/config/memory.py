"""Turns a member's memory limit into its budget (docs/architecture.md#overload)."""

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import limits_for, process_bytes
from raftkv.system.memory import Ceiling


def memory_budget(limit_bytes: int) -> MemoryBudget:
    """Return a new budget for a process with this limit; 0 or less: no limit."""
    limits = limits_for(limit_bytes)
    return MemoryBudget(limits, Ceiling(process_bytes(limit_bytes)).fits if limits.limited else None)


def describe(limit_bytes: int) -> str:
    """Return the line that a member with a memory limit logs at its start."""
    limits = limits_for(limit_bytes)
    return (
        f"the memory limit is {limit_bytes >> 20} MiB: the budget is {limits.max_bytes >> 20} MiB, "
        f"of which the index can take {limits.max_index_bytes >> 20} MiB"
    )
