"""Reduces a failing run to the faults and clients that are needed to break the same guarantee.

Faults are removed in ever smaller groups (delta debugging, by Zeller and Hildebrandt). Then the run is shortened and
clients are removed, as long as it still fails in the same way.
"""

from collections.abc import Callable
from dataclasses import replace

from raftkv.simulation.faults.plan import Fault, plan_faults
from raftkv.simulation.options import Options
from raftkv.simulation.run import run


def shrink(options: Options, tell: Callable[[str], None]) -> tuple[Options, list[Fault]]:
    """Return the options and the plan of the smallest failing run found, or those given if the run does not fail."""
    plan = plan_faults(options)
    name = run(options, plan).violation.split(" ")[0]
    if not name:
        tell("nothing to shrink: every check holds")
        return options, plan

    def fails(options: Options, plan: list[Fault]) -> bool:
        return run(options, plan).violation.split(" ")[0] == name

    def reduced(options: Options, **changes: float) -> Options:
        """Return changed options if the run still fails with them, and otherwise the same ones."""
        smaller = replace(options, **changes)  # type: ignore[arg-type]
        if smaller == options or not fails(smaller, plan):
            return options
        tell(f"still fails with {smaller.seconds:g} s, {smaller.clients} clients, {smaller.watchers} watchers")
        return smaller

    plan = fewest(plan, lambda left: fails(options, left))
    tell(f"{len(plan)} faults are left")
    for factor in (0.5, 0.5, 0.75):
        options = reduced(options, seconds=options.seconds * factor)
    for changes in ({"watchers": 0}, {"lockers": 0}, {"clients": 1}, {"rate": options.rate / 2}):
        options = reduced(options, **changes)
    return options, fewest(plan, lambda left: fails(options, left))


def fewest(plan: list[Fault], fails: Callable[[list[Fault]], bool]) -> list[Fault]:
    """Remove faults, in groups and one by one, as long as `fails` is true for the rest."""
    size = max(1, len(plan) // 2)
    while plan:
        start = 0
        removed = False
        while start < len(plan):
            left = plan[:start] + plan[start + size :]
            if fails(left):
                plan, removed = left, True
            else:
                start += size
        if size == 1 and not removed:
            break
        size = max(1, size // 2)
    return plan
