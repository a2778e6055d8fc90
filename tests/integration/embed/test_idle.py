"""Idle processes sleep, but events still wake them at once."""

import os
import signal
from pathlib import Path

import pytest

from raftkv.embed import _attachment
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.integration.embed.observing import (
    application,
    is_alive,
    is_supervised,
    member,
    member_pids,
    runs_with,
    supervisor_pid,
)
from tests.support.paths import ROOT
from tests.support.programs.processes import START_SECONDS

NO_TIMERS = """
import sys
if "raftkv.supervision.daemon" in sys.orig_argv:
    import selectors
    from raftkv.supervision import rollout
    real = selectors.DefaultSelector.select
    rollout._PROBE_INTERVAL_SECONDS = 3600

    def select(self, seconds):
        if seconds > 0.1:
            open(sys.orig_argv[-1] + "/asleep", "w").close()
        return real(self, None if seconds > 0.1 else seconds)

    selectors.DefaultSelector.select = select
"""
"""Lets a supervisor sleep for ever where it would sleep for longer than one poll."""


@pytest.fixture
def asleep(root, monkeypatch):
    """Remove the timers of idle processes. Return a function that waits until the supervisor sleeps again."""
    (root / "site").mkdir()
    (root / "site/sitecustomize.py").write_text(NO_TIMERS)
    monkeypatch.setenv(
        "PYTHONPATH", os.pathsep.join(filter(None, (f"{root}/site", os.getenv("PYTHONPATH"), f"{ROOT}")))
    )
    monkeypatch.setattr(_attachment, "_IDLE_SECONDS", 3600)
    mark = RunDirectory.of(root / "a").path / "asleep"

    def wait():
        until(mark.exists, "the supervisor sleeps")
        mark.unlink()

    return wait


def test_no_timer_is_needed_to_notice_a_death_a_deployment_or_the_last_process(root, asleep, caplog):
    data = root / "a"
    with member(data) as client:
        asleep()
        os.kill(member_pids(data)[-1], signal.SIGKILL)
        until(lambda: "restarting in 0.1 s" in caplog.text, "the worker has passed on the log")
        asleep()
        os.kill(old := supervisor_pid(data), signal.SIGKILL)
        until(lambda: len(member_pids(data)) == 3, "another supervisor has started the member")
        assert not is_alive(old)
        asleep()
        with member(data, flags=["--max-txn-ops=7"]):
            until(lambda: runs_with(data, "--max-txn-ops=7"), "the member has the new settings")
        client.put("k", "v")
        asleep()
    assert not is_supervised(data)
    assert not [path for path in data.rglob("*") if path.is_socket()]


def test_an_idle_worker_does_not_wake(root):
    code = """
import time
from raftkv.embed import EmbeddedMember, _attachment
_attachment._IDLE_SECONDS = 3600
with EmbeddedMember("a", "a", grace=0):
    import threading
    (thread,) = [one for one in threading.enumerate() if one.name == "raftkv-embed"]
    open("thread", "w").write(f"{thread.native_id}\\n")
    time.sleep(600)
"""
    with application(root, "-c", code):
        thread = until(lambda: (root / "thread").exists() and (root / "thread").read_text().strip(), "it is attached")
        switches = []

        def has_slept():
            switches.append(Path(f"/proc/{thread}/status").read_text().partition("\nvoluntary_ctxt_switches")[2])
            return len(switches) > 10 and len(set(switches[-10:])) == 1

        until(has_slept, "the thread has slept for a second", pause=0.1)


def test_the_import_loads_neither_a_client_nor_the_compiled_server(root):
    code = """
import sys
from raftkv.embed import EmbeddedMember
from raftkv.supervision import daemon
EmbeddedMember("a", "a")
assert "grpc" not in sys.modules
from raftkv.client import AsyncClient, Client
from scripts.compile import MODULES
# Importing one compiled module loads them all.
compiled = {"raftkv." + name.replace("/", ".") for names in MODULES for name in names.split()}
assert not compiled & sys.modules.keys(), compiled & sys.modules.keys()
"""
    with application(root, "-c", code) as process:
        assert process.wait(START_SECONDS) == 0
