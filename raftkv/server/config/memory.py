"""Turns a member's memory limit into its budget (docs/decisions/0042)."""

from raftkv.load.memory import MemoryBudget
from raftkv.system.memory import Ceiling

BASE_BYTES = 64 << 20
"""Memory of an idle member, which is not counted."""
MIN_LIMIT_BYTES = 192 << 20
"""Lowest limit that has room for the reserve. A member with less has a budget of half its limit, and may be killed."""
DEFAULT_BYTES = 2 << 30
"""Memory that clients may hold if the member has no limit."""


def memory_budget(limit_bytes: int) -> MemoryBudget:
    """Return a new budget for a process with this limit; 0 or less: no limit.

    A quarter of the usable memory is kept back: half for essential calls, and half for Raft's windows.
    """
    if limit_bytes <= 0:
        return MemoryBudget(DEFAULT_BYTES, DEFAULT_BYTES // 16)
    usable = max(limit_bytes, MIN_LIMIT_BYTES) - BASE_BYTES
    common = usable - usable // 4
    max_bytes = common if limit_bytes >= MIN_LIMIT_BYTES else limit_bytes // 2
    return MemoryBudget(max_bytes, usable // 8, limited=True, fits=Ceiling(BASE_BYTES + common).fits)


def describe(limit_bytes: int) -> str:
    """Return the line that a member with a memory limit logs at its start."""
    budget = memory_budget(limit_bytes)
    return (
        f"the memory limit is {limit_bytes >> 20} MiB: the budget is {budget.max_bytes >> 20} MiB, "
        f"of which the index can take {budget.max_index_bytes >> 20} MiB"
    )
