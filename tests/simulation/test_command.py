"""`raftkv sim`: results, trace, worker processes and errors."""

import json
import re
import signal
from collections.abc import Iterator

import pytest

from raftkv.simulation import command
from raftkv.simulation.faults.plan import Fault
from raftkv.simulation.shrink import fewest
from tests.simulation.searching import python, sim


@pytest.fixture(autouse=True)
def _signals() -> Iterator[None]:
    before = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.mark.slow
def test_neither_the_hash_seed_nor_the_number_of_processes_changes_the_events() -> None:
    """tests/packaging/compiled/test_wheels.py compares more and longer runs under two hash seeds."""
    found = []
    for jobs, hash_seed in (("1", "1"), ("2", "4711")):
        done = sim("--seeds", "4", "--first", "3", "--seconds", "3", "--jobs", jobs, hash_seed=hash_seed)
        assert done.returncode == 0, done.stderr
        found.append(json.loads(done.stdout))
        for name in ("elapsed_seconds", "cpu_seconds"):
            assert found[-1].pop(name) > 0
    assert found[0] == found[1]
    assert found[0]["events"] > 1000
    assert found[0]["faults"]


FAILURES_WHILE_FREEING = """
import asyncio
from raftkv.simulation import command
async def task():
    try:
        await asyncio.sleep(0)
    finally:
        raise RuntimeError("killed task")
class Other:
    def __del__(self):
        raise RuntimeError("other object")
command._ignore_killed_tasks()
task().send(None)
Other()
"""


@pytest.mark.slow
def test_only_the_failures_of_killed_tasks_are_hidden() -> None:
    printed = python(FAILURES_WHILE_FREEING).stderr
    assert "other object" in printed
    assert "killed task" not in printed


FORK_AFTER_A_SEARCH = """
import multiprocessing, signal
from raftkv.simulation import command
try:
    command.sim(["--seeds", "2", "--seconds", "1", "--jobs", "2"])
except SystemExit as ended:
    assert ended.code == 0
assert signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL
with multiprocessing.get_context("fork").Pool(1) as pool:
    assert pool.apply(signal.getsignal, (signal.SIGTERM,)) is signal.SIG_DFL
"""


def test_a_worker_can_be_terminated_while_it_starts() -> None:
    """With the handler inherited from its parent it would ignore the signal, and the pool would wait forever."""
    done = python(FORK_AFTER_A_SEARCH)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["violations"] == []


FAULTY = """
import sys
from asyncio import CancelledError
from raftkv.simulation import command
from raftkv.simulation.run import Simulation
original = Simulation.{method}
def faulty(self, *args):
    if (args[0] if args else self.options).seed == 2:
        raise {error}(17)
    original(self, *args)
Simulation.{method} = faulty
command.sim(["--seconds", "1", "--nodes", "1", "--faults", "none", *sys.argv[1:]])
"""


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize(
    ("method", "error"), [("__init__", "OSError"), ("recover", "KeyError"), ("recover", "CancelledError")]
)
def test_an_exception_fails_only_its_seed(method: str, error: str) -> None:
    script = FAULTY.format(method=method, error=error)
    done = python(script, "--seeds", "3", "--jobs", "1")
    assert done.returncode == 1, done.stderr
    summary = json.loads(done.stdout)
    assert summary["seeds"] == 3
    (found,) = summary["violations"]
    assert found["seed"] == 2
    assert re.fullmatch(rf"{error} at <string>:\d+: 17", found["violation"])

    done = python(script, "--seed", "2")
    assert done.returncode == 1
    assert "Traceback (most recent call last)" in done.stderr
    assert json.loads(done.stdout)["violation"] == found["violation"]


INTERRUPTED = """
import os, signal, sys, time
from raftkv.simulation import command
from raftkv.simulation.run import Simulation
def press_ctrl_c(self):
    os.killpg(0, signal.SIGINT)
    time.sleep(60)
Simulation.recover = press_ctrl_c
os.setpgid(0, 0)
signal.signal(signal.SIGINT, signal.default_int_handler)
command.sim(sys.argv[1:])
"""


@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize("flag", ["--seed", "--seeds"])
def test_ctrl_c_prints_no_traceback(flag: str) -> None:
    done = python(INTERRUPTED, flag, "2", "--seconds", "1", "--jobs", "1")
    assert done.returncode == 130, done.stderr
    assert done.stderr.splitlines()[1:] == ["interrupted"]


LONG_SEARCH = """
import os, signal, sys
from raftkv.simulation import command
from raftkv.simulation.checks.liveness import BeyondRepair
from raftkv.simulation.run import Simulation
recover, progress = Simulation.recover, command._Search.progress
def excused(self):
    if self.options.seed == 2:
        raise BeyondRepair("by hand")
    recover(self)
def terminated(self):
    if self.done == 3:
        os.kill(os.getpid(), signal.SIGTERM)
    return progress(self)
Simulation.recover, command._Search.progress, command.PROGRESS_SECONDS = excused, terminated, 0
command.sim(["--seconds", "1", "--jobs", "1", "--faults", "none", *sys.argv[1:]])
"""


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
def test_a_search_that_is_terminated_reports_its_results_and_how_to_continue() -> None:
    done = python(LONG_SEARCH, "--seeds", "30000", "--max-beyond-repair", "0.5")
    assert done.returncode == 1
    summary = json.loads(done.stdout)
    assert (summary["seeds"], summary["passed_in_a_row"], summary["beyond_repair_seeds"]) == (3, 3, [2])
    assert "2 done, 0 failed, 1 beyond repair" in done.stderr
    flags = "--seconds 1.0 --faults none --max-beyond-repair 0.5"
    assert f"to continue: raftkv sim --first 4 --seeds 29997 {flags}" in done.stderr


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize(("share", "status"), [("0.5", 0), ("0.4", 1)])
def test_the_share_of_runs_beyond_repair_can_be_limited(share: str, status: int) -> None:
    done = python(LONG_SEARCH, "--seeds", "2", "--max-beyond-repair", share)
    assert (done.returncode, json.loads(done.stdout)["beyond_repair_share"]) == (status, 0.5), done.stderr


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize(("seeds", "status"), [("2", 0), ("3", 1)])
def test_the_share_of_runs_beyond_repair_is_limited_by_default(seeds: str, status: int) -> None:
    all_excused = LONG_SEARCH.replace("seed == 2", "seed").replace("done == 3", "done == 0")
    done = python(all_excused, "--seeds", seeds)
    assert (done.returncode, json.loads(done.stdout)["beyond_repair_share"]) == (status, 1), done.stderr


@pytest.mark.slow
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


@pytest.mark.slow
def test_the_garbage_of_killed_members_prints_nothing() -> None:
    done = sim("--seed", "1", "--seconds", "5", "--faults", "crash,lost-volume,damaged-pair")
    assert done.returncode == 0
    assert "Traceback" not in done.stderr


def test_faults_and_size_can_be_chosen() -> None:
    done = sim("--seed", "1", "--nodes", "5", "--faults", "none", "--seconds", "3")
    result = json.loads(done.stdout)
    assert (result["faults"], result["lives"], result["violation"]) == (0, 5, "")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--seeds", "0"], "'--seeds': 0 is not in the range"),
        (["--jobs", "-1"], "'--jobs': -1 is not in the range"),
        (["--seconds", "0"], "'--seconds': 0 is not above 0"),
        (["--rate", "nan"], "'--rate': nan is not above 0"),
        (["--max-beyond-repair", "3"], "'--max-beyond-repair': 3 is not between 0 and 1"),
        (["--nodes", "4"], "'--nodes': 4 is not 1, 3, 5 or 7"),
        (["--faults", "gremlins"], "'--faults': unknown fault types gremlins; choose from "),
        (["--trace"], "--trace, --shrink and --html need --seed"),
        (["--seed", "1", "--html", "/dev/null/x"], "cannot write --html /dev/null/x: not a directory"),
    ],
)
def test_invalid_arguments(arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        command.sim(arguments)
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
    assert fewest([Fault(at=1.0, kind="crash", seconds=1.0, number=0)], lambda left: True) == []


WORKER_OBJECTS = """
import gc
from raftkv.simulation import command
from raftkv.simulation.options import draw
from raftkv.simulation.run import Simulation
gc.disable()
run = command.run
def counting(options):
    print(sum(type(one) is Simulation for one in gc.get_objects()), flush=True)
    return run(options)
command.run = counting
list(command._results(lambda seed: draw(seed, seconds=1), range(1, 4), 1))
"""


@pytest.mark.slow
def test_a_worker_frees_each_run_before_the_next():
    done = python(WORKER_OBJECTS)
    assert (done.stdout.split(), done.stderr) == (["0", "0", "0"], "")
