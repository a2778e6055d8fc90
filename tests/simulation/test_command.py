"""`raftkv sim`: results, trace, worker processes and errors."""

import asyncio
import json
import multiprocessing
import re
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.simulation import command
from raftkv.simulation.faults import Fault
from raftkv.simulation.run import Simulation
from raftkv.simulation.shrink import fewest
from tests.simulation.searching import sim


@pytest.fixture(autouse=True)
def _signals() -> Iterator[None]:
    before = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize("seed", ["3", "5"])
def test_a_seed_has_the_same_events_under_any_hash_seed(seed: str) -> None:
    runs = [json.loads(sim("--seed", seed, hash_seed=hash_seed).stdout) for hash_seed in ("1", "4711")]
    assert runs[0] == runs[1]
    assert runs[0]["events"] > 1000


def test_the_number_of_processes_does_not_change_the_results(capsys: pytest.CaptureFixture[str]) -> None:
    found = []
    for jobs in ("1", "2"):
        assert command.main(["--seeds", "10", "--first", "7000", "--seconds", "2", "--jobs", jobs]) == 0
        found.append(json.loads(capsys.readouterr().out))
        for name in ("elapsed_seconds", "cpu_seconds"):
            assert found[-1].pop(name) > 0
    assert found[0] == found[1]


def test_a_worker_can_be_terminated_while_it_starts(capsys: pytest.CaptureFixture[str]) -> None:
    """With the handler inherited from its parent it would ignore the signal, and the pool would wait forever."""
    assert command.main(["--seeds", "2", "--seconds", "1", "--jobs", "2"]) == 0
    assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL
    with multiprocessing.get_context("fork").Pool(1) as pool:
        assert pool.apply(signal.getsignal, (signal.SIGTERM,)) is signal.SIG_DFL
    assert json.loads(capsys.readouterr().out)["violations"] == []


@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize(
    ("method", "error"), [("__init__", OSError), ("recover", KeyError), ("recover", asyncio.CancelledError)]
)
def test_an_exception_fails_only_its_seed(
    method: str, error: type[BaseException], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    original = getattr(Simulation, method)

    def faulty(self: Simulation, *args: Any) -> None:
        if (args[0] if args else self.options).seed == 2:
            raise error(17)
        original(self, *args)

    monkeypatch.setattr(Simulation, method, faulty)
    assert command.main(["--seeds", "3", "--seconds", "1", "--jobs", "1"]) == 1
    summary = json.loads(capsys.readouterr().out)
    assert summary["seeds"] == 3
    (found,) = summary["violations"]
    assert found["seed"] == 2
    assert re.fullmatch(rf"{error.__name__} at test_command.py:\d+: 17", found["violation"])

    assert command.main(["--seed", "2", "--seconds", "1"]) == 1
    assert "Traceback (most recent call last)" in capsys.readouterr().err


def test_a_trace_shows_roles_messages_faults_and_requests() -> None:
    done = sim("--seed", "5", "--seconds", "5", "--trace", "--faults", "isolation")
    assert done.returncode == 0
    for pattern in (
        r"m\d is leader in term 1",
        r"m\d → m\d  RequestVote term 1",
        r"m\d → m\d  AppendEntries term \d, .*entries \d",
        r"fault  isolation m\d",
        r"c\d+ → m\d  #1 ",
        r"c\d+ ← m\d  #1 ",
    ):
        assert re.search(pattern, done.stdout), pattern


def test_faults_and_size_can_be_chosen() -> None:
    done = sim("--seed", "1", "--nodes", "5", "--faults", "none", "--seconds", "3")
    result = json.loads(done.stdout)
    assert (result["faults"], result["lives"], result["violation"]) == (0, 5, "")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--seeds", "0"], "argument --seeds: 0 is not at least 1"),
        (["--jobs", "-1"], "argument --jobs: -1 is not at least 1"),
        (["--seconds", "0"], "argument --seconds: 0 is not above 0"),
        (["--rate", "nan"], "argument --rate: nan is not above 0"),
        (["--nodes", "4"], "argument --nodes: invalid choice: 4"),
        (["--faults", "gremlins"], "argument --faults: unknown fault types gremlins; choose from "),
        (["--trace"], "--trace, --shrink and --html need --seed"),
        (["--seed", "1", "--html", "/dev/null/x"], "cannot write --html /dev/null/x: not a directory"),
    ],
)
def test_invalid_arguments(arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        command.main(arguments)
    assert ended.value.code == 2
    assert message in capsys.readouterr().err


def test_a_plan_shrinks_to_the_faults_that_matter() -> None:
    plan = [Fault(float(number), "crash", 1.0, number) for number in range(20)]
    needed = {plan[3], plan[17]}
    tried = []

    def fails(left: list[Fault]) -> bool:
        tried.append(len(left))
        return needed <= set(left)

    assert fewest(plan, fails) == [plan[3], plan[17]]
    assert len(tried) < 60


def test_a_plan_that_fails_without_faults_shrinks_to_nothing() -> None:
    assert fewest([Fault(1.0, "crash", 1.0, 0)], lambda left: True) == []
