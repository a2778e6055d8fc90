"""Members whose standard error is a pipe that is not read."""

import contextlib
import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

import pytest

from raftkv.client import ClientError
from raftkv.system import failpoints
from raftkv.testing import Program, until
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process

SMALL_QUEUE = """
import sys
from raftkv import main
from raftkv.system import logs
logs.MAX_QUEUED_LINES = 3
sys.exit(main.main())
"""
BUG = """
import sys
from raftkv import main
from raftkv.system import garbage
garbage.tune_interpreter = lambda: 1 / 0
sys.exit(main.main())
"""


class Unread(Process):
    """A member whose output is a pipe that is full from the start."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.pipe = self.log_file.with_suffix(".pipe")
        self.pipe.parent.mkdir(parents=True, exist_ok=True)
        os.mkfifo(self.pipe)
        self.end = os.open(self.pipe, os.O_RDWR | os.O_NONBLOCK)
        self._read = b""
        with contextlib.suppress(BlockingIOError):
            while True:
                os.write(self.end, b"\n" * 512)

    def _spawn(self, command: list[str], variables: dict[str, str], log: IO[bytes]) -> Any:
        with self.pipe.open("wb") as blocking:
            return super()._spawn(command, variables, blocking)

    def read(self) -> str:
        """Empty the pipe, and return all output so far."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._read += os.read(self.end, 1 << 16)
        return self._read.decode().lstrip()


class UnreadCluster(Cluster):
    member_class = Unread


@contextlib.contextmanager
def unread(directory: Path, size: int) -> Iterator[tuple[Cluster, list[Unread]]]:
    with UnreadCluster(directory, size, *STABLE_LEADER) as running:
        members = [member for member in running.members if isinstance(member, Unread)]
        try:
            yield running, members
        finally:
            for member in members:
                os.close(member.end)


def script(text: str) -> Program:
    return Program([sys.executable, "-P", "-c", text], {})


def test_a_cluster_serves_moves_its_leadership_and_stops(tmp_path: Path) -> None:
    with unread(tmp_path, 3) as (running, (resumed, second, third)):
        resumed.start(script(SMALL_QUEUE))
        second.start()
        # A blocked file has a buffer, whose lock a normal exit would wait for.
        third.set_flag("--log-outputs", str(third.pipe))
        third.start()
        running.wait_ready()
        for member in (resumed, second, third, resumed):
            with running.leader().client() as client:
                client.admin.move_leader(member.id)
            until(lambda member=member: running.leader() is member, f"{member} leads")  # type: ignore[misc]
            for one in running.members:
                with one.client() as client:
                    client.put("leader", member.name)
        until(lambda: re.search(r"dropped [1-9]\d* log lines", resumed.read()), "the gap is reported")
        for member in (second, third):
            member.signal(signal.SIGTERM)
        assert [second.wait(), third.wait()] == [0, 0]
        assert second.read() == third.read() == ""
        resumed.stop()


@pytest.mark.parametrize("cause", ["start", "disk", "bug"])
def test_a_member_that_fails_exits(tmp_path: Path, cause: str) -> None:
    with unread(tmp_path, 1) as (running, (member,)):
        (armed := tmp_path / "failpoints").write_text("")
        member.set_variable(failpoints.VARIABLE, f"@{armed}")
        if cause == "start":
            member.set_flag("--data-dir", os.devnull)
        member.start(script(BUG) if cause == "bug" else None)
        if cause == "disk":
            running.wait_ready()
            (draft := tmp_path / "draft").write_text("wal-sync=eio")
            draft.replace(armed)
            with member.client(timeout=1) as client, pytest.raises(ClientError):
                client.put("key", "value")
        assert member.wait() == 1
