"""Members that are forked from a process which has imported raftkv. Imports would take most of the time of a fault."""

import multiprocessing
import os
import signal
import sys
import threading
from pathlib import Path
from typing import Any, cast

from raftkv.main import main
from raftkv.testing import Program
from tests.support.processes import Process

_CONTEXT = multiprocessing.get_context("forkserver")


def _run(arguments: list[str], log_file: Path) -> None:
    def end_with_parent() -> None:
        parent = multiprocessing.parent_process()
        assert parent is not None
        parent.join()
        os._exit(1)

    threading.Thread(target=end_with_parent, daemon=True).start()
    with log_file.open("ab") as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    for name in [name for name in os.environ if name.startswith(("RAFTKV_", "ETCD_"))]:
        del os.environ[name]
    os.environ["RAFTKV_CONFIG_FILE"] = os.devnull
    sys.exit(main(arguments))


class _Child:
    """The part of `subprocess.Popen` that a member needs."""

    def __init__(self, arguments: list[str], log_file: Path) -> None:
        # Each child imports the main module again, and with it pytest.
        _CONTEXT.set_forkserver_preload([f"{__package__}.preloaded", __name__, "pytest"])
        self._process = _CONTEXT.Process(target=_run, args=(arguments, log_file))
        self._process.start()
        self.pid = cast(int, self._process.pid)

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self, seconds: float | None = None) -> int | None:
        self._process.join(seconds)
        return self.poll()

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkedProcess(Process):
    """A member whose log has short segments."""

    def start(self, program: Program | None = None) -> None:
        self._paused = False
        self._process = cast(Any, _Child(self.arguments, self.log_file))
