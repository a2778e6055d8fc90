"""Grades what clients have seen, so that the results of two servers can be compared.

Time is counted in phases of the fault, not in seconds: a response is late if it needs the next phase.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.interop.survival.clients import Command

FAILED, NEVER = 100, 101
"""Grades of an error, and of a response that never arrives. Lower grades are the phases by which a response is late."""
NO_LEADER = "no leader"
_ENDINGS = (NO_LEADER, "compacted")
"""The errors of a watch that programs treat specially."""


class Subject(NamedTuple):
    """What a result is about."""

    client: str
    name: str
    """The name of a watch or a lease, or the moment of some calls."""
    aspect: str

    def __str__(self) -> str:
        return " / ".join(self)


@dataclass(frozen=True, order=True)
class Result:
    """The flaws of a subject. A greater result is worse: the worst flaw decides, and then the next one."""

    grades: tuple[int, ...] = ()
    """The grade of each flaw, worst first."""
    text: str = field(default="flawless", compare=False)


FLAWLESS = Result()
type Results = dict[Subject, Result]
"""The results of a run. Flawless ones may be missing."""


def graded(flaws: Iterable[tuple[int, str]]) -> Result:
    """Return the result of these grades and descriptions. Grade 0 is no flaw."""
    found = sorted((flaw for flaw in flaws if flaw[0]), reverse=True)
    text = "; ".join(f"{count} x {text[:200]}" for text, count in Counter(text for _, text in found).items())
    return Result(tuple(grade for grade, _ in found), text) if found else FLAWLESS


def _delay(began: int, arrived: int | None) -> tuple[int, str]:
    return (NEVER, "never arrived") if arrived is None else (arrived - began, f"{arrived - began} phases late")


def of_calls(calls: Iterable[Command], *, count_errors: bool = False) -> Result:
    """Return the result of calls that began together: that of the worst one, or with `count_errors`, all errors.

    The number of late calls never counts. On either server, it is chance which attempt goes to a frozen member.
    """
    result = graded(
        (FAILED, call.error) if call.error else _delay(call.phase, call.reports[0].phase if call.reports else None)
        for call in calls
    )
    errors = sum(grade >= FAILED for grade in result.grades) if count_errors else 0
    return Result(result.grades[: max(errors, 1)], result.text)


def of_lease(lease: Command, renewed: bool) -> Result:
    """Return the result of a lease. `renewed` says whether its renewals have continued after the fault."""
    if lease.error:
        return graded([(FAILED, lease.error)])
    return graded([] if renewed else [(NEVER, "neither renewed nor lost")])


def of_watch(watch: Command, before: int, changes: Mapping[int, int]) -> dict[str, Result]:
    """Return the results of a watch by their aspect.

    Args:
        watch: the watch, of a key whose values are increasing numbers.
        before: the value of the key when the watch was created.
        changes: the phase of each later value that was acknowledged.
    """
    arrivals: dict[int, int] = {}
    false = []
    for kind, text, phase in watch.reports:
        if kind == "event" and text and int(text) > max(arrivals, default=before):
            arrivals[int(text)] = phase
        elif kind == "event":
            false.append((FAILED, "an old event" if text else "a response without events"))
    results = {
        "events": graded(_delay(phase, arrivals.get(value)) for value, phase in changes.items()),
        "false responses": graded(false),
    }
    if watch.error:
        ending = next((one for one in _ENDINGS if one in watch.error.lower()), "another error")
        results[f"ends with {ending}"] = graded([(FAILED, watch.error)])
    return results


def worse(runs: Sequence[Results], references: Sequence[Results]) -> list[Subject]:
    """Return the subjects whose result in each of `runs` is worse than in each of `references`."""
    return [
        subject
        for subject in runs[0]
        if min(run.get(subject, FLAWLESS) for run in runs) > max(run.get(subject, FLAWLESS) for run in references)
    ]
