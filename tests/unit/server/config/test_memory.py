"""The division of a memory limit."""

from dataclasses import asdict

import pytest

from raftkv.server.config.flags import parse
from raftkv.server.config.memory import MemoryBudget, memory_budget
from tests.support.paths import ROOT

MIB = 1 << 20


def budget(limit: int, *flags: str) -> MemoryBudget:
    return memory_budget(parse([f"--memory-limit-bytes={limit}", *flags], {}))


@pytest.mark.parametrize("limit", [1, 256 * MIB, 1 << 40])
def test_a_limit_only_lowers_the_defaults(limit: int) -> None:
    defaults = asdict(budget(-1))
    assert all(0 < value <= defaults[name] for name, value in asdict(budget(limit)).items())


@pytest.mark.parametrize("value", [1000, 1 << 33])
def test_flags_take_precedence(value: int) -> None:
    flags = [f"--max-{name}={value}" for name in ("inflight-bytes", "watch-bytes", "index-bytes", "streams")]
    found = budget(256 * MIB, *flags)
    assert {found.inflight_bytes, found.watch_bytes, found.index_bytes, found.streams} == {value}
    assert found.response_bytes >= max(budget(256 * MIB).response_bytes, value // 2)


def test_the_largest_request_can_be_proposed() -> None:
    assert budget(256 * MIB, f"--max-request-bytes={10 * MIB}").proposal_bytes > 10 * MIB


def test_the_documented_shares_are_the_real_ones() -> None:
    page = (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8")
    budgets = [asdict(budget(limit * MIB)) for limit in (256, 512, 2048)]
    for name in budgets[0].keys() - {"limit_bytes"}:
        cells = [f"{one[name] >> 20:,} MiB" if name.endswith("_bytes") else f"{one[name]:,}" for one in budgets]
        assert f"| {' | '.join(cells)} |" in page, name
