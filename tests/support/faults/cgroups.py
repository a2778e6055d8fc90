"""Real memory limits for members, in control groups below that of the test."""

import contextlib
import os
import uuid
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.supervision.program import RAFTKV, Program
from raftkv.system.memory import control_groups
from raftkv.testing import MemberProcess, until


def confined(program: Program) -> Program:
    """Return a program that enters its control group before it starts."""
    return replace(
        program, command=["sh", "-c", 'echo $$ >"$TEST_CGROUP/cgroup.procs" && exec "$@"', "sh", *program.command]
    )


CONFINED = confined(RAFTKV)


class MemoryGroup:
    """A control group with a memory limit, and without swap."""

    def __init__(self, directory: Path, version: int) -> None:
        self._directory = directory
        self._version = version
        self.processes = directory / "cgroup.procs"
        """The file to which a process writes its ID in order to enter the group."""

    def limit(self, size: int) -> None:
        """Set the limit (bytes)."""
        first = self._version == 1
        (self._directory / ("memory.limit_in_bytes" if first else "memory.max")).write_text(str(size))
        with contextlib.suppress(OSError):
            (self._directory / ("memory.swappiness" if first else "memory.swap.max")).write_text("0")

    def confine(self, member: MemberProcess) -> None:
        """Run all later starts of a member in this group. Its program must be `CONFINED`."""
        member.set_variable("TEST_CGROUP", str(self._directory))

    def anonymous_bytes(self) -> int:
        """Return the memory in use that the kernel cannot reclaim without swap."""
        words = (self._directory / "memory.stat").read_text().split()
        return int(words[words.index("rss" if self._version == 1 else "anon") + 1])

    def kills(self) -> int:
        """Return the number of processes that the kernel has killed in this group."""
        words = (
            (self._directory / ("memory.oom_control" if self._version == 1 else "memory.events")).read_text().split()
        )
        return int(words[words.index("oom_kill") + 1])


@contextlib.contextmanager
def memory_group(size: int) -> Iterator[MemoryGroup]:
    """Create a group with a limit of `size` bytes, or skip the test. Its processes must end before the context does."""
    own = min(control_groups(), key=lambda group: group.version, default=None)
    if own is None:
        pytest.skip("a memory limit is not allowed here: there is no control group")
    directory = own.directory / f"raftkv-test-{os.getpid()}-{uuid.uuid4().hex[:8]}"
    group = MemoryGroup(directory, own.version)
    try:
        try:
            directory.mkdir()
            # Version 2 has these files only if the parent delegates the controller, which needs an empty parent.
            group.kills()
            group.limit(size)
        except OSError as error:
            pytest.skip(f"a memory limit is not allowed here: {error.strerror}")
        yield group
    finally:
        until(lambda: _removed(directory), f"{directory} is removed")


def _removed(directory: Path) -> bool:
    with contextlib.suppress(OSError):
        directory.rmdir()
    return not directory.exists()
