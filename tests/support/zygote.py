"""A process that has imported raftctl and forks for each command, so that commands start quickly.

Each command still runs in its own process with its own files, environment and exit status. Only importing raftctl in a
new Python process is not tested. As a program, this module reads one command per line and writes one result per line,
both as JSON.
"""

import atexit
import base64
import functools
import importlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import traceback
from types import TracebackType
from typing import IO

from tests.support import secrets
from tests.support.raftctl import BOUND_SECONDS, Result, environment


class Zygote:
    """The client side of the process, used by tests."""

    def __enter__(self) -> "Zygote":
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.zygote"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=environment(),
        )
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.communicate(timeout=BOUND_SECONDS)

    def raftctl(self, *arguments: str, stdin: bytes = b"", **variables: str) -> Result:
        """Run a command and return its result. Its time is limited by an alarm in the forked process."""
        secrets.check_markers(arguments)
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        command = [arguments, base64.b64encode(stdin).decode(), environment(**variables)]
        print(json.dumps(command), file=self._process.stdin, flush=True)
        status, stdout, stderr = json.loads(self._process.stdout.readline())
        secrets.search("raftctl", stderr)
        return Result(status, base64.b64decode(stdout), stderr)


@functools.cache
def _shared() -> Zygote:
    zygote = Zygote()
    zygote.__enter__()
    atexit.register(zygote.__exit__, None, None, None)
    return zygote


def raftctl(*arguments: str, stdin: bytes = b"", **variables: str) -> Result:
    """Run a command in the zygote that is shared by all tests of this process."""
    return _shared().raftctl(*arguments, stdin=stdin, **variables)


def _run_child(arguments: list[str], variables: dict[str, str], files: list[IO[bytes]]) -> None:
    signal.alarm(2 * BOUND_SECONDS)
    for number, file in enumerate(files):
        os.dup2(file.fileno(), number)
    os.environ.clear()
    os.environ.update(variables)
    from raftctl.main import main

    sys.argv = ["raftctl", *arguments]
    status: int | str | None = 1
    try:
        main()
    except SystemExit as ended:
        status = ended.code
    except BaseException:
        # Python would print this after `finally`, but the process exits there.
        traceback.print_exc()
    finally:
        sys.stderr.flush()
        sys.stdout.flush()
        os._exit(status if isinstance(status, int) else 1)


def _run(arguments: list[str], stdin: bytes, variables: dict[str, str]) -> tuple[int, str, str]:
    with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        source.write(stdin)
        source.seek(0)
        child = os.fork()
        if child == 0:
            _run_child(arguments, variables, [source, out, err])
        _, status = os.waitpid(child, 0)
        out.seek(0)
        err.seek(0)
        printed = base64.b64encode(out.read()).decode()
        return os.waitstatus_to_exitcode(status), printed, err.read().decode()


def _serve() -> None:
    import raftkv.client
    from raftctl.main import PLACES

    assert raftkv.client
    for place in PLACES.values():
        importlib.import_module(f"raftctl.{place.module}")
    # Duplicated, because a child replaces its standard files, and must not use data that was read ahead.
    requests = os.fdopen(os.dup(0), "r")
    answers = os.fdopen(os.dup(1), "w")
    for line in requests:
        arguments, stdin, variables = json.loads(line)
        print(json.dumps(_run(arguments, base64.b64decode(stdin), variables)), file=answers, flush=True)


if __name__ == "__main__":
    _serve()
