"""Embedded members under real web servers, whose processes are killed."""

import contextlib
import itertools
import json
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, codecs
from raftkv.supervision.run_directory import RunDirectory
from raftkv.system.processes import is_stopped
from raftkv.testing import until
from tests.integration.embed.observing import (
    application,
    is_alive,
    member_pids,
    request,
    supervisor_pid,
    wait_until_ended,
)
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, free_ports


def children(pid):
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def freeze_outside_the_gate(process, data):
    with contextlib.closing(RunDirectory.of(data)) as directory, directory.gate() as held:
        if held:
            process.send_signal(signal.SIGSTOP)
            until(lambda: is_stopped(process.pid), "all threads have stopped")
        return held


@pytest.mark.parametrize(
    ("worker", "patched"), [("sync", False), ("gevent", True), pytest.param("gevent", False, marks=pytest.mark.soak)]
)
def test_the_workers_of_gunicorn_keep_a_preloaded_member(root, worker, patched):
    data, (port,) = root / "data", free_ports(1)
    patch = "from gevent import monkey; monkey.patch_all()" if patched else ""
    code = f"{patch}\nfrom gunicorn.app.wsgiapp import run\nrun()"
    options = f"--preload --workers 2 --timeout 0 --no-control-socket -k {worker} -b 127.0.0.1:{port}".split()

    def count():
        return int(until(lambda: request(port), "a worker responds").split()[1])

    with application(root, "-c", code, *options, "tests.integration.embed.preloaded:create()") as master:
        assert count() == 1
        until(lambda: len(children(master.pid)) == 2, "both workers run")
        workers, first = children(master.pid), member_pids(data)
        assert len(first) == 1

        # The master started the supervisor. While it is frozen, only a worker can replace that.
        until(lambda: freeze_outside_the_gate(master, data), "the master is frozen")
        os.kill(supervisor_pid(data), signal.SIGKILL)
        until(lambda: not is_alive(first[0]), "the member has ended")
        assert count() == 2

        # The member outlives the worker that started it.
        master.send_signal(signal.SIGCONT)
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        until(lambda: not any(map(is_alive, workers)), "the workers have ended")
        assert count() == 3
        assert len(member_pids(data)) == 2
    wait_until_ended(data)
    assert "no process is attached" in RunDirectory.of(data).log.read_text()


def test_a_forked_child_keeps_the_member_when_its_parent_is_killed(root):
    code = """
import os, time
from raftkv.embed import EmbeddedMember
with EmbeddedMember("a", "data", grace=0, client_options={"timeout": 60}) as client:
    if os.fork():
        os.kill(os.getpid(), 9)
    time.sleep(0.5)
    client.put("k", "v")
open("done", "w").close()
"""
    with application(root, "-c", code):
        until((root / "done").exists, "the child has written")
        (pid,) = member_pids(root / "data")
        assert not is_alive(pid)


class Copy:
    """One copy of examples/fastapi_service.py, under uvicorn with two workers."""

    def __init__(self, root, name, port, peers, stack):
        self.name, self.port, self.data = name, port, root / f"{name}.raftkv"
        options = f"--workers 2 --port {port} --no-access-log --timeout-worker-healthcheck 120".split()
        arguments = ("-m", "uvicorn", "fastapi_service:app", f"--app-dir={ROOT}/examples", *options)
        self._start = lambda: stack.enter_context(application(root, *arguments, NAME=name, PEERS=peers))
        self.start()
        self.client = stack.enter_context(Client(f"unix:{RunDirectory.of(self.data).socket}", timeout=CALL_SECONDS))

    def start(self):
        self._process = self._start()

    def kill(self):
        """Kill the web server, its workers, the supervisor and the member, as a failure of the machine would."""
        os.killpg(self._process.pid, signal.SIGKILL)
        os.kill(supervisor_pid(self.data), signal.SIGKILL)
        wait_until_ended(self.data)

    def leads(self):
        status = self.client.admin.status()
        return status.leader_id == status.member_id

    def greeting(self):
        return json.loads(request(self.port) or "{}").get("greeting")


def test_three_copies_of_the_service_lose_no_acknowledged_write(root):
    ports, acknowledged, done = free_ports(6), {name: [] for name in "abc"}, threading.Event()
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip("abc", ports[3:], strict=True))

    def write(copy):
        for number in itertools.count():
            if request(copy.port, f"/settings/{copy.name}{number}?value={number}", "PUT", seconds=10) is not None:
                acknowledged[copy.name].append(number)
            if done.wait(0.2):
                return

    def goes_on(running):
        """Wait until each copy has acknowledged more writes, and the job has issued another invoice."""
        counters = running[0].client.namespace("counters/", codec=codecs.INTEGER)
        writes, invoices = {copy: len(acknowledged[copy.name]) for copy in running}, counters.get("invoices")
        until(lambda: all(len(acknowledged[copy.name]) > old + 2 for copy, old in writes.items()), "writes go on")
        until(lambda: counters.get("invoices") != invoices, "the job goes on")

    def candidates(copy):
        """Return the copy and the PID of each worker that campaigns for the job, the elected one first."""
        items = sorted(copy.client.scan("billing/"), key=lambda item: item.create_revision)
        return [(name, int(pid)) for name, pid in (item.value.decode().split() for item in items)]

    with contextlib.ExitStack() as stack:
        copies = [Copy(root, name, port, peers, stack) for name, port in zip("abc", ports, strict=False)]
        until(lambda: len(candidates(copies[0])) == 6, "all workers run")
        pool = stack.enter_context(ThreadPoolExecutor(3))
        stack.callback(done.set)
        writers = [pool.submit(write, copy) for copy in copies]
        goes_on(copies)
        assert [len(member_pids(copy.data)) for copy in copies] == [1, 1, 1]

        leader = until(lambda: next(filter(Copy.leads, copies), None), "there is a leader")
        others = [copy for copy in copies if copy is not leader]
        leader.kill()
        goes_on(others)

        # Both remaining members are needed now. The victims are the job's worker, and one of the other copy.
        living = until(lambda: (found := candidates(others[0])) and len(found) == 4 and found, "dead workers are gone")
        for _, pid in (living[0], next(one for one in living if one[0] != living[0][0])):
            os.kill(pid, signal.SIGKILL)
            goes_on(others)
        assert [len(member_pids(copy.data)) for copy in others] == [1, 1]

        leader.start()
        goes_on(copies)
        until(lambda: request(leader.port, "/settings/greeting?value=Bonjour", "PUT") is not None, "it is changed")
        until(lambda: all(copy.greeting() == "Bonjour" for copy in copies), "all copies have the new setting")
        done.set()
        for writer in writers:
            writer.result()
        expected = {f"settings/{name}{n}": b"%d" % n for name, numbers in acknowledged.items() for n in numbers}
        for copy in copies:
            assert expected.items() <= {item.key: item.value for item in copy.client.scan("settings/")}.items()
