"""Reads the output of a command, such as `watch`, while it runs."""

import io
import re
import subprocess
import threading
from collections.abc import Sequence
from typing import IO

from tests.support.programs.raftctl import environment

BOUND_SECONDS = 180.0


class Running:
    """A command whose output is read while it runs."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        stderr: int | IO[bytes] = subprocess.PIPE,
        seconds: float = BOUND_SECONDS,
        **variables: str,
    ) -> None:
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            env=environment(ETCDCTL_API="3", **variables),
        )
        self.timer = threading.Timer(seconds, self.process.kill)
        self.timer.start()

    def until(self, pattern: bytes) -> bytes:
        """Return the output up to a match of `pattern`."""
        printed = b""
        stdout = self.process.stdout
        assert isinstance(stdout, io.BufferedReader)
        while not re.search(pattern, printed):
            data = stdout.read1(4096)
            assert data, f"ended after {printed!r}: {self._pipe(self.process.stderr).read()!r}"
            printed += data
        return printed

    def write_line(self, line: str) -> None:
        stdin = self._pipe(self.process.stdin)
        stdin.write(line.encode() + b"\n")
        stdin.flush()

    @staticmethod
    def _pipe(pipe: IO[bytes] | None) -> IO[bytes]:
        assert pipe is not None
        return pipe

    def __enter__(self) -> Running:
        return self

    def __exit__(self, *_: object) -> None:
        self.timer.cancel()
        self.process.kill()
        self.process.communicate()
