"""On SIGUSR2, saves the coverage data and ends the process like a crash. Python imports this module when it starts."""

import os
import signal

import coverage


def _save_and_die(*_: object) -> None:
    if measuring := coverage.Coverage.current():
        measuring.save()
    os.kill(os.getpid(), signal.SIGKILL)


signal.signal(signal.SIGUSR2, _save_and_die)
