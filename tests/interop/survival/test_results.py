"""The comparison ranks what clients see. If it ranked everything as equal, it would pass unnoticed."""

import itertools

import pytest

from tests.interop.survival.clients import Command, Report
from tests.interop.survival.results import FLAWLESS, Subject, of_calls, of_watch, worse

PROMPT = Command(1, [Report("ok", "", 1)])
LATE = Command(1, [Report("ok", "", 2)])
FAILED = Command(1, [Report("error", "request timed out", 1)])
UNANSWERED = Command(1)


def test_a_call_is_better_late_than_failed_and_better_failed_than_unanswered() -> None:
    ranked = [of_calls([PROMPT, call]) for call in (PROMPT, LATE, FAILED, UNANSWERED)]
    assert ranked[0] == FLAWLESS
    assert all(one < other for one, other in itertools.pairwise(ranked))
    assert of_calls([FAILED, LATE], count_errors=True) < of_calls([FAILED, FAILED], count_errors=True)


@pytest.mark.parametrize(
    ("reports", "flaws"),
    [
        ([("event", "6", 0)], []),
        ([("event", "6", 1)], ["events"]),
        ([], ["events"]),
        ([("event", "5", 0), ("event", "6", 0)], ["false responses"]),
        ([("event", "6", 0), ("event", "6", 0)], ["false responses"]),
        ([("event", "", 0), ("event", "6", 0)], ["false responses"]),
        ([("event", "6", 0), ("error", "etcdserver: no leader", 0)], ["ends with no leader"]),
        ([("error", "required revision has been compacted", 0)], ["events", "ends with compacted"]),
    ],
)
def test_each_flaw_of_a_watch_has_its_aspect(reports: list[tuple[str, str, int]], flaws: list[str]) -> None:
    results = of_watch(Command(0, [Report(*one) for one in reports]), before=5, changes={6: 0})
    assert [aspect for aspect, result in results.items() if result != FLAWLESS] == flaws


def test_a_result_must_be_worse_in_every_run() -> None:
    subject = Subject("Go", "calls", "puts")
    late, failed = ({subject: of_calls([call])} for call in (LATE, FAILED))
    assert worse([failed, failed, failed], [late, {}, late]) == [subject]
    assert not worse([failed, {}, failed], [late, {}, late])
    assert not worse([failed, failed, failed], [late, {}, failed])
