"""Runs raftctl's command line in the test's own process, for tests of its wording, arguments and formats.

`zygote.raftctl` has the same interface, and a process of its own. Use that for signals, terminals, pipes, and variables
that Python or the C library reads, such as TZ.
"""

import contextlib
import io
import logging
import os
import sys
import tempfile
import threading

import pytest

from raftctl.main import main
from tests.support import secrets
from tests.support.programs import zygote
from tests.support.programs.raftctl import Result, environment

_TAKING_OVER = {"elect", "lock", "watch"}
"""The commands that adopt orphans and handle SIGCHLD."""


def raftctl(*arguments: str, stdin: bytes = b"", **variables: str) -> Result:
    """Run a command of raftctl, and search its errors for secrets. Call it outside of any event loop.

    A command that takes over its process is forked, as is one in another thread, which would share the streams.
    """
    if _TAKING_OVER.intersection(arguments) or threading.current_thread() is not threading.main_thread():
        return zygote.raftctl(*arguments, stdin=stdin, **variables)
    secrets.check_markers(arguments)
    with contextlib.ExitStack() as stack:
        source, out, err = (stack.enter_context(tempfile.TemporaryFile(buffering=0)) for _ in range(3))
        source.write(stdin)
        source.seek(0)
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        for name, file in (("stdin", source), ("stdout", out), ("stderr", err)):
            file.name = f"<{name}>"
            patch.setattr(sys, name, stack.enter_context(io.TextIOWrapper(file, "utf-8")))
        patch.setattr(sys, "argv", ["raftctl", *map(os.fspath, arguments)])
        # A copy, because a change of the real environment would race with the threads of gRPC that read it.
        patch.setattr(os, "environ", environment(**{"GRPC_VERBOSITY": "NONE"} | variables))
        if "TMPDIR" in variables:
            patch.setattr(tempfile, "tempdir", None)
        patch.setattr(logging.root, "handlers", [*logging.root.handlers, _printing_warnings()])
        with pytest.raises(SystemExit) as ended:
            main()
        out.seek(0)
        err.seek(0)
        result = Result(ended.value.code, out.read(), err.read().decode())
    secrets.search("raftctl", result.stderr)
    return result


def _printing_warnings() -> logging.Handler:
    """Return a handler that prints this thread's warnings, as Python does in a process without any handler."""
    handler, thread = logging.StreamHandler(sys.stderr), threading.get_ident()
    handler.setLevel(logging.WARNING)
    handler.addFilter(lambda record: record.thread == thread)
    return handler
