"""Lets `scripts/coverage.sh` measure members that tests kill, which would otherwise die with their data unsaved."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest

from raftkv.testing.process import MemberProcess

SAVE_SECONDS = 10.0
"""Time that a member gets to save its data. It cannot save while its main thread is blocked."""


def save_before_kill(patch: pytest.MonkeyPatch) -> None:
    """Make `MemberProcess.kill` ask the member to save its data and kill itself (`sitecustomize.py`)."""
    kill = MemberProcess.kill

    def save_and_kill(member: MemberProcess) -> None:
        if member.serving():
            member.signal(signal.SIGUSR2)
            with contextlib.suppress(subprocess.TimeoutExpired):
                member.wait(SAVE_SECONDS)
        kill(member)

    patch.setattr(MemberProcess, "kill", save_and_kill)
    patch.setenv("PYTHONPATH", str(Path(__file__).parent), prepend=os.pathsep)
