"""Runs the commands `lock` and `elect`, which hold their key until they are interrupted."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence

from raftkv.client import Client
from tests.support.programs import stand_in
from tests.support.programs.etcd_programs import find
from tests.support.programs.raftctl import BOUND_SECONDS, Result, environment

ETCDCTL, RAFTCTL = (find("etcdctl"),), (sys.executable, "-m", "raftctl")


class Running:
    """A command that runs until it is interrupted."""

    def __init__(self, endpoint: str, arguments: Sequence[str], tool: Sequence[str]) -> None:
        self.process = subprocess.Popen(
            [*tool, "--endpoints", endpoint, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment(ETCDCTL_API="3"),
            process_group=0,
        )
        self.timer = threading.Timer(BOUND_SECONDS, self.kill)
        self.timer.start()

    def kill(self) -> None:
        """Kill the command and its child processes."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def line(self) -> bytes:
        """Return the next output line."""
        assert self.process.stdout is not None
        return self.process.stdout.readline()

    def end(self, number: signal.Signals | None = None) -> Result:
        """Send a signal, if one is given, and wait for the result."""
        if number is not None:
            self.process.send_signal(number)
        assert self.process.stdout is not None
        assert self.process.stderr is not None
        # communicate() would lose what is buffered after the last line that was read.
        stdout, stderr = self.process.stdout.read(), self.process.stderr.read()
        return Result(self.process.wait(), stdout, stderr.decode())


@contextlib.contextmanager
def running(endpoint: str, *arguments: str, tool: Sequence[str] = ()) -> Iterator[Running]:
    """Run a command of `tool`, by default of a forked raftctl, and kill it at the end."""
    made = Running(endpoint, arguments, tool or [stand_in.raftctl()])
    try:
        yield made
    finally:
        made.timer.cancel()
        made.kill()
        made.process.communicate()


def wait_queued(client: Client, name: str, count: int) -> None:
    """Wait until the queue has `count` entries."""
    while client.count(f"{name}/") != count:
        time.sleep(0.02)
