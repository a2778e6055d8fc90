"""The programs in examples/: their size, their types, and their results while the leader of the cluster fails.

Guarantees: exclusive-locks, working-examples.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.client import Client, Put
from raftkv.testing import until
from tests.support.paths import ROOT
from tests.support.programs.etcd_programs import etcd_cluster
from tests.support.programs.installation import install
from tests.support.programs.processes import CALL_SECONDS, cluster
from tests.support.programs.servers import SLOW_KINDS, serve

EXAMPLES = sorted((ROOT / "examples").glob("*.py"))
SERVICE = ROOT / "examples/fastapi_service.py"
"""The example that embeds a member. tests/integration/embed runs it."""


class Example:
    """A running example, whose output goes to files."""

    def __init__(self, directory: Path, endpoints: str, name: str, *arguments: str) -> None:
        self._output, self._errors = directory / "output", directory / "errors"
        directory.mkdir()
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "RAFTCTL"))}
        with self._output.open("w") as output, self._errors.open("w") as errors:
            self.process = subprocess.Popen(
                [sys.executable, ROOT / "examples" / f"{name}.py", *arguments],
                env=environment | {"ETCD_ENDPOINTS": endpoints},
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=errors,
                bufsize=0,
            )

    def lines(self, first_word: str = "") -> list[str]:
        """Return the whole lines so far that begin with a word, without that word."""
        assert self.process.poll() in (None, 0), self._errors.read_text()
        lines = self._output.read_text().split("\n")[:-1]
        return [line.removeprefix(first_word).strip() for line in lines if line.startswith(first_word)]

    def errors(self) -> str:
        return self._errors.read_text()

    def says(self, line: str) -> bool:
        return self.lines()[-1:] == [line]

    def interrupt(self) -> None:
        self.process.send_signal(signal.SIGINT)
        assert self.process.wait(CALL_SECONDS) == 0, self._errors.read_text()
        assert "Traceback" not in self._errors.read_text()


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_an_example_is_short_and_listed(example):
    assert len(example.read_text().splitlines()) <= (60 if example == SERVICE else 40)
    assert f"({example.name})" in (ROOT / "examples" / "README.md").read_text()


def test_the_examples_pass_mypy_in_a_plain_installation(pure_wheel, tmp_path):
    plain = install(tmp_path / "venv", pure_wheel, "mypy", "fastapi")
    assert not re.search("stubs|types.protobuf|types.grpcio", plain.pip("list"))
    assert f"{len(EXAMPLES)} source files" in plain.run("mypy", "--strict", *EXAMPLES)
    plain.run("mypy", "--strict", shutil.copy(ROOT / "tests/packaging/installation/typed_client.py", tmp_path))


def recorded_once(client: Client, copies: list[Example]) -> bool:
    """Return whether the periodic task has recorded consecutive periods, and each only once."""
    stored = {int(one.key): one.version for one in client.namespace("reports/").scan()}
    printed = [period for copy in copies for period in copy.lines("recorded")]
    return stored == dict.fromkeys(range(min(stored), max(stored) + 1), 1) and len(set(printed)) == len(printed)


def test_the_periodic_task_records_no_period_twice_although_its_copies_are_paused_and_killed(tmp_path):
    def last() -> int:
        return int(until(lambda: client.get("last-report")).value)

    def pause_the_leader_in_its_task() -> Example | None:
        for copy in running:
            if (line := copy.lines()[-1:]) and line[0].startswith("begins"):
                copy.process.send_signal(signal.SIGSTOP)
                if client.get(f"reports/{line[0].split()[1]}") is None:
                    return copy
                copy.process.send_signal(signal.SIGCONT)
        return None

    def wait_for_a_successor() -> None:
        before = last()
        until(lambda: last() >= before + 2, "another copy has recorded the unfinished period and the next one")

    with serve("raftkv", tmp_path) as endpoint, contextlib.ExitStack() as stack:
        client = stack.enter_context(Client(endpoint, timeout=CALL_SECONDS))
        copies = [Example(tmp_path / name, endpoint, "periodic_task", name) for name in "abc"]
        for copy in copies:
            stack.enter_context(copy.process)
            stack.callback(copy.process.kill)
        running = list(copies)
        until(lambda: client.count("reporter/") == 3 and last(), "all copies campaign")

        paused = until(pause_the_leader_in_its_task, "a copy runs the task")
        wait_for_a_successor()
        paused.process.send_signal(signal.SIGCONT)
        until(lambda: client.count("reporter/") == 3, "the paused copy campaigns again")
        assert recorded_once(client, copies)

        killed = until(pause_the_leader_in_its_task, "a copy runs the task")
        killed.process.kill()
        running.remove(killed)
        wait_for_a_successor()
        for copy in running:
            copy.interrupt()
        assert recorded_once(client, running)


def test_the_periodic_task_outlasts_the_loss_of_the_quorum(tmp_path):
    with cluster(tmp_path, 3) as running, contextlib.ExitStack() as stack:
        leader, (survivor, other) = running.leader(), running.followers()
        copy = Example(tmp_path / "copy", survivor.endpoint, "periodic_task", "a")
        stack.enter_context(copy.process)
        stack.callback(copy.process.kill)
        # After the first periods, each task begins on time, so the members die between two writes.
        until(lambda: len(copy.lines("recorded")) > 2, pause=0.01)
        other.kill()
        leader.kill()
        until(copy.errors, "a write has failed")
        before = len(copy.lines("recorded"))
        other.start()
        until(lambda: len(copy.lines("recorded")) > before, "the task goes on")
        copy.interrupt()
        with Client(survivor.endpoint, timeout=CALL_SECONDS) as client:
            assert recorded_once(client, [copy])


def test_the_config_cache_keeps_its_last_good_settings(tmp_path):
    def greet() -> str:
        count = len(cache.lines())
        cache.process.stdin.write(b"Ada\n")
        return until(lambda: cache.lines()[count:])[0]

    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        client.put("config/greeting", "Hi")
        cache, errors = Example(tmp_path / "cache", endpoint, "config_cache"), tmp_path / "cache/errors"
        with cache.process:
            assert greet() == "Hi, Ada!"
            for writes in ({"greeting": b"\xff"}, {"greeting": b"Hey", "colour": b"red"}):
                client.txn(then=[Put(f"config/{key}", value) for key, value in writes.items()])
                until(lambda writes=writes: greet() and repr([*writes][-1]) in errors.read_text())
                assert greet() == "Hi, Ada!"


@pytest.mark.parametrize("fault", [pytest.param("kill", marks=pytest.mark.soak), "pause"])
@pytest.mark.parametrize("kind", SLOW_KINDS)
def test_the_examples_survive_a_failed_leader(kind, fault, tmp_path):
    with (cluster if kind == "raftkv" else etcd_cluster)(tmp_path, 3) as running, contextlib.ExitStack() as stack:
        leader = running.leader()
        others = [member.endpoint for member in running.others(leader)]
        client = stack.enter_context(Client(others, timeout=CALL_SECONDS))

        def start(label: str, *command: str) -> Example:
            # The leader comes first, so every program is connected to the member that fails.
            example = Example(tmp_path / label, ",".join([leader.endpoint, *others]), *command)
            stack.enter_context(example.process)
            stack.callback(example.process.kill)
            return example

        def greets(expected: str) -> bool:
            answers = len(cache.lines())
            cache.process.stdin.write(b"Ada\n")
            until(lambda: len(cache.lines()) > answers)
            return cache.says(expected)

        def reports() -> int:
            return sum(len(reporter.lines("recorded")) for reporter in reporters)

        services = [start(name, "service_registry", name, f"{name}:80") for name in "ab"]
        reporters = [start(name, "periodic_task", name) for name in "xy"]
        cache = start("cache", "config_cache")
        until(lambda: all(service.says("instances: {'a': 'a:80', 'b': 'b:80'}") for service in services))
        until(lambda: greets("Hello, Ada!") and reports() and client.count("reporter/") == 2)

        getattr(leader, fault)()
        running.leader(other_than=leader)

        until(lambda: client.txn(then=[Put("config/greeting", "Hi"), Put("config/punctuation", "?")], timeout=5))
        until(lambda: greets("Hi, Ada?"))
        assert set(cache.lines()) == {"Hello, Ada!", "Hi, Ada?"}

        client.revoke_lease(client.get("services/a").lease)
        client.put("services/c", "c:80")
        until(lambda: all(one.says("instances: {'a': 'a:80', 'b': 'b:80', 'c': 'c:80'}") for one in services))
        services[0].interrupt()
        until(lambda: services[1].says("instances: {'b': 'b:80', 'c': 'c:80'}"))

        issued = reports()
        until(lambda: reports() > issued)
        elected = until(lambda: client.election("reporter").leader())
        reporters.sort(key=lambda reporter: reporter.process.args[-1] != elected.value.decode())
        reporters[0].interrupt()
        issued = reports()
        until(lambda: reports() > issued)
        assert recorded_once(client, reporters)

        for example in (services[1], reporters[1], cache):
            example.interrupt()
