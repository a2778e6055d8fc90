"""A short run of every target, the corpus, and tests of the search."""

import contextlib
import mmap
import time
import traceback
from pathlib import Path

import pytest

from tests.unit.fuzz import guided
from tests.unit.fuzz import search as search_module
from tests.unit.fuzz import target as target_module
from tests.unit.fuzz.guided import guided_search
from tests.unit.fuzz.search import failure, search
from tests.unit.fuzz.target import Target
from tests.unit.fuzz.targets import TARGETS

INPUTS = 300


@pytest.mark.slow
@pytest.mark.parametrize("name", TARGETS)
def test_the_corpus_causes_no_errors(name: str) -> None:
    """Guarantees: inert-input."""
    target = TARGETS[name]
    for data in (*target.seeds, *target.kept()):
        target.check(data)


@pytest.mark.slow
@pytest.mark.parametrize("name", TARGETS)
def test_a_short_run(name: str) -> None:
    outcome = search(TARGETS[name], INPUTS, seed=1)
    assert outcome.inputs == INPUTS
    assert not outcome.failures, outcome.failures[0][1]


def failing(data: bytes) -> None:
    """Fails if the second byte is high."""
    if data[1:2] > b"\x80":
        raise ZeroDivisionError


@pytest.mark.slow
def test_a_failure_is_found_and_recorded_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(target_module, "CORPUS", tmp_path)
    target = Target("failing", failing, (b"abcdef",))
    outcome = search(target, 2000, seed=1)
    [(data, problem)] = outcome.failures
    assert data[1] > 0x80
    assert "ZeroDivisionError" in problem
    target.keep(data, "failing")
    assert target.kept() == [data]
    assert search(target, 2000, seed=1).inputs == 2000


def guarded(data: bytes) -> None:
    """Fails if three bytes are high. Each leads to a new branch."""
    if len(data) == 3 and data[0] > 0x7F and data[1] > 0x7F and data[2] > 0x7F:
        raise ZeroDivisionError


@pytest.mark.slow
def test_a_guided_search_keeps_inputs_that_reach_new_code_and_repeats_its_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guided, "ROUND_INPUTS", 100)
    target = Target("guarded", guarded, (b"abc",), max_bytes=3)
    [(data, problem)] = guided_search(target, 100_000, 1, tmp_path, code=__file__).failures
    assert "ZeroDivisionError" in problem
    kept = [file.read_bytes() for file in tmp_path.iterdir()]
    assert data in kept
    assert 1 < len(kept) < 8
    assert guided_search(target, 0, 2, tmp_path, code=__file__).failures == [(data, problem)]


@pytest.mark.slow
def test_a_memory_leak_is_found() -> None:
    kept: list[mmap.mmap] = []

    def leak(data: bytes) -> None:
        # The allocator might reuse memory that earlier tests have freed, and the process would not grow.
        kept.append(mmap.mmap(-1, 200_000))
        kept[-1].write(b"x" * 200_000)

    assert search(Target("failing", leak, (b"a",)), 801, seed=1).leaks
    assert not search(Target("failing", lambda data: None, (b"a",)), 801, seed=1).leaks


def test_a_hang_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def endless(data: bytes) -> None:
        while True:
            pass

    monkeypatch.setattr(search_module, "HANG_SECONDS", 0.05)
    problem = failure(Target("failing", endless, (b"",)), b"")
    assert problem is not None
    assert "Hang" in problem


def test_a_hang_is_found_even_if_the_first_alarm_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """An event loop catches the error if it is raised in a callback, and then waits forever for the result of the
    callback."""

    def catching(data: bytes) -> None:
        for _ in range(2):
            with contextlib.suppress(search_module.Hang):
                time.sleep(20)
        time.sleep(20)

    monkeypatch.setattr(search_module, "HANG_SECONDS", 0.05)
    problem = failure(Target("failing", catching, (b"",)), b"")
    assert problem is not None
    assert "Hang" in problem


def test_an_alarm_after_the_check_does_not_hide_its_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def slow_format() -> str:
        time.sleep(0.05)
        return "the traceback"

    monkeypatch.setattr(search_module, "HANG_SECONDS", 0.01)
    monkeypatch.setattr(traceback, "format_exc", slow_format)
    assert failure(Target("failing", failing, (b"",)), b"\xff\xff") == "the traceback"


def test_a_stall_of_the_machine_is_not_a_hang(monkeypatch: pytest.MonkeyPatch) -> None:
    tried: list[bytes] = []

    def late(data: bytes) -> None:
        tried.append(data)
        if len(tried) == 1:
            raise search_module.Hang("no result after 20 s")

    assert failure(Target("failing", late, (b"",)), b"") is None
    assert len(tried) == 2
