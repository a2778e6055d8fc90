"""Seeds draw every feature, and do not change when options or fault types are added."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from raftkv.simulation.faults.nemesis import KINDS
from raftkv.simulation.faults.plan import plan_faults
from raftkv.simulation.limits import LIMITS
from raftkv.simulation.options import RECORDED_SEEDS, REJOINS, Options, draw
from tests.support.paths import ROOT

SEEDS = range(1, 60)
MORE_KINDS = (*KINDS[:3], "meteorite", *KINDS[3:])


def test_an_additional_fault_type_does_not_change_seeds_without_it() -> None:
    hit = 0
    for seed in SEEDS:
        before, after = draw(seed, kinds=KINDS), draw(seed, kinds=MORE_KINDS)
        if "meteorite" in after.faults:
            hit += 1
            after = replace(after, faults=after.faults - {"meteorite"})
        assert after == before
    assert 0 < hit < len(SEEDS)


def test_an_additional_fault_type_only_replaces_faults() -> None:
    for seed in SEEDS:
        options = draw(seed, kinds=KINDS)
        before = plan_faults(options)
        after = plan_faults(replace(options, faults=options.faults | {"meteorite"}))
        assert not before or len(after) == len(before)
        changed = [fault for fault in after if fault not in before]
        assert {fault.kind for fault in changed} <= {"meteorite"}


def test_a_given_option_does_not_change_the_others() -> None:
    for seed in SEEDS:
        drawn = draw(seed, kinds=KINDS)
        given = draw(seed, kinds=KINDS, rate=7.0, seconds=3.0, nodes=drawn.nodes)
        assert (given.rate, given.seconds) == (7.0, 3.0)
        assert replace(given, rate=drawn.rate, seconds=drawn.seconds) == drawn


FEATURES: dict[str, Callable[[Options], bool]] = {
    "membership changes": lambda options: "member-changes" in options.faults,
    "address changes": lambda options: "address-changes" in options.faults,
    "rejoins": lambda options: bool(REJOINS & options.faults),
    "repairs": lambda options: options.repairs,
    "changes of roles": lambda options: options.roles,
    "clients of the JSON gateway": lambda options: options.json,
    "Go clients": lambda options: options.go_clients,
    "RangeStream": lambda options: options.range_streams,
    "split requests": lambda options: options.split_requests,
    "overload": lambda options: "overload" in options.faults,
    "a long stall": lambda options: "long-stall" in options.faults,
    "the leader's death": lambda options: options.faults & {"leader-death", "long-stall"} == {"leader-death"},
    "a backup": lambda options: "backup" in options.faults,
    "overlapping read rounds": lambda options: "LONG_ROUNDS" in options.limits,
    "watch backlogs": lambda options: options.watchers > 0 and "SMALL_GROUP" in options.limits,
    "lasting eager progress": lambda options: options.watchers > 0 and "EAGER_SECONDS" in options.limits,
    "full watch queues": lambda options: options.watchers > 0 and "DEEP_QUEUE_BYTES" in options.limits,
    "short iterations": lambda options: options.apply_budget <= 10,
}
"""Whether a run has each feature."""


@pytest.mark.slow
def test_seeds_have_each_feature_often_but_not_always() -> None:
    drawn = [draw(RECORDED_SEEDS + seed, kinds=KINDS) for seed in range(1, 1001)]
    found = {name: sum(map(has, drawn)) / len(drawn) for name, has in FEATURES.items()}
    assert all(0.08 < share < 0.75 for share in found.values()), found


def test_no_limit_that_a_seed_overrides_is_inlined_by_the_compiler() -> None:
    for name, (module, _) in LIMITS.items():
        source = ROOT / f"{module.__name__.replace('.', '/')}.py"
        assert f"\n{name}: Final" not in source.read_text(), name
