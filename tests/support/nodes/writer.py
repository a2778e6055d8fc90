"""Runs `storage_client/writer`: etcd's Go client, which writes all the time and later looks for its writes."""

import contextlib
import json
import subprocess
import uuid
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.load.go_client import SOURCES
from tests.support.machines import Namespaces
from tests.support.programs.etcd_build import build_program


@dataclass(frozen=True)
class Report:
    """What happened since the previous report."""

    acknowledged: int
    errors: list[str]
    """The error of each put that failed, or had no response within five seconds."""
    longest_gap: float
    """Longest time without an acknowledgement (seconds). Puts are 50 ms apart."""
    lost: list[str]
    """Acknowledged keys, including those of earlier reports, that are missing or have another value or revision."""

    def __str__(self) -> str:
        return f"{self.acknowledged} writes, {len(self.errors)} errors, longest gap {self.longest_gap:.2f} s"


class Writer:
    """A client that puts a new key every 50 ms."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def report(self) -> Report:
        """Wait up to five minutes for another acknowledgement, and read all keys."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        print(file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, "the writer has exited"
        return Report(**json.loads(line))

    def check(self) -> Report:
        """Return a `report`, after asserting that no acknowledged write is lost."""
        report = self.report()
        assert not report.lost, f"{len(report.lost)} acknowledged writes are lost, such as {report.lost[:5]}"
        return report


@contextlib.contextmanager
def writing(network: Namespaces, url: str, **flags: object) -> Iterator[Writer]:
    """Write to `url` until the block ends. It begins after the first acknowledgement, and ends without a check.

    `flags` may be the files `cacert`, `cert` and `key`, and `user` as NAME:PASSWORD.
    """
    flags = {"endpoint": url, "prefix": f"/writer/{uuid.uuid4().hex[:8]}/", **flags}
    command = [str(build_program(SOURCES / "writer")), *(f"-{name}={value}" for name, value in flags.items())]
    with network.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            writer = Writer(process)
            writer.check()
            yield writer
        finally:
            process.kill()
