"""Runs an application that embeds a member, from any tree of raftkv, and measures what it costs."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from raftkv.testing import until
from tests.support.load.cpu_time import process_cpu_seconds

WORKERS = 4

_WORKER = """
import sys
from raftkv.embed import EmbeddedMember
with EmbeddedMember("a", sys.argv[1], grace=0) as client:
    client.put("greeting", "Hello")
    print(flush=True)
    sys.stdin.read()
"""
_SCRIPT = """
import sys, time
began = time.process_time()
import raftkv.embed
imported = time.process_time()
with raftkv.embed.EmbeddedMember("a", sys.argv[1], grace=0) as client:
    client.get("greeting")
    print(imported - began, time.process_time() - began)
"""


class Application:
    """Idle workers that share a sole member. Each has made one call."""

    def __init__(self, tree: Path, data: Path, stack: contextlib.ExitStack) -> None:
        """Start the workers with the raftkv in `tree`. They and the member end with `stack`."""
        self.data = data
        self._environment = os.environ | {"PYTHONPATH": str(tree), "RAFTKV_PURE": "", "PYTHONDONTWRITEBYTECODE": ""}
        self._workers = []
        for _ in range(WORKERS):
            pipes = subprocess.PIPE
            worker = subprocess.Popen(self._command(_WORKER), stdin=pipes, stdout=pipes, env=self._environment)
            stack.enter_context(worker)
            if worker.stdout is None or not worker.stdout.readline():
                raise RuntimeError(f"a worker from {tree} has failed")
            self._workers.append(worker.pid)

    def _command(self, code: str) -> list[str]:
        return [sys.executable, "-P", "-c", code, str(self.data)]

    def cpu_seconds(self) -> tuple[float, float, float]:
        """Return the CPU time so far of the member, of its supervisor, and of all workers."""
        supervisor = int(self._supervisor())
        children = [task.read_text() for task in Path(f"/proc/{supervisor}/task").glob("*/children")]
        (member,) = map(int, " ".join(children).split())
        workers = sum(map(process_cpu_seconds, self._workers))
        return process_cpu_seconds(member), process_cpu_seconds(supervisor), workers

    def run_script(self) -> tuple[float, float]:
        """Return a new process's CPU seconds for the import, and for that together with attaching and one read."""
        output = subprocess.check_output(self._command(_SCRIPT), env=self._environment)
        imported, read = map(float, output.split())
        return imported, read

    def replace_supervisor(self) -> float:
        """Kill the supervisor, and return the seconds until another one runs."""
        old, began = self._supervisor(), time.monotonic()
        os.kill(int(old), signal.SIGKILL)
        until(lambda: self._supervisor() not in (old, ""), "the supervisor is replaced", pause=0.002)
        return time.monotonic() - began

    def _supervisor(self) -> str:
        return (self.data / "embed" / "supervisor").read_text()
