"""The budget that follows from a memory limit."""

import pytest

from raftkv.load.policy import MIN_LIMIT_BYTES
from raftkv.server.config.memory import memory_budget
from tests.support.paths import ROOT

MIB = 1 << 20


@pytest.mark.parametrize("limit", [1000, 64 * MIB, MIN_LIMIT_BYTES])
def test_a_low_limit_shrinks_the_budget_but_not_the_reserve(limit: int) -> None:
    budget = memory_budget(limit)
    assert (budget.limits.max_bytes, budget.limits.max_index_bytes, budget.limits.reserve_bytes) == (
        limit // 2,
        limit // 4,
        16 * MIB,
    )


@pytest.mark.parametrize("name", ["max_bytes", "max_index_bytes", "reserve_bytes"])
def test_the_documented_sizes_are_the_real_ones(name: str) -> None:
    cells = [f"{getattr(memory_budget(limit * MIB).limits, name) >> 20:,} MiB" for limit in (256, 512, 2048)]
    assert f"| {' | '.join(cells)} |" in (ROOT / "docs/sizing.md").read_text(encoding="utf-8")
