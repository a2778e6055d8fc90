"""Executables that have their command forked from a zygote, for shell scripts and for `subprocess.Popen`.

The command gets the arguments, variables, working directory and standard streams of its stand-in, and the signals that
end a program. The stand-in ends as the command does. If the stand-in is killed, so is the command, a moment later.
A test of the process ID, the controlling terminal, other descriptors or the start itself needs a new interpreter.
"""

import atexit
import contextlib
import functools
import marshal
import os
import shutil
import signal
import socket
import sys
import tempfile
import threading
from pathlib import Path

from tests.support.programs.zygote import RAFTCTL_MODULES, Forked

_SCRIPT = """#!{python} -IS
import marshal, os, signal, socket, sys

forwarded = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1)
signal.pthread_sigmask(signal.SIG_BLOCK, forwarded)
connection = socket.socket(socket.AF_UNIX)
connection.connect({address!r})
socket.send_fds(connection, [b"f"], [0, 1, 2])
os.closerange(0, 3)
connection.sendall(marshal.dumps((sys.argv[1:], dict(os.environ), os.getcwd())))
replies = connection.makefile("rb")
pid = int(replies.readline())

def forward(number, _):
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        pass

for number in forwarded:
    signal.signal(number, forward)
signal.pthread_sigmask(signal.SIG_UNBLOCK, forwarded)
if (status := int(replies.readline())) < 0:
    if -status != signal.SIGKILL:
        signal.signal(-status, signal.SIG_DFL)
    signal.raise_signal(-status)
os._exit(status)
"""


@functools.cache
def program(module: str, preload: tuple[str, ...]) -> Path:
    """Return an executable for `python -m module`, which has that name. It works until this process ends."""
    directory = Path(tempfile.mkdtemp(prefix="stand-in-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    address, script = str(directory / "socket"), directory / module
    listener = socket.create_server(address, family=socket.AF_UNIX)
    atexit.register(listener.close)
    script.write_text(_SCRIPT.format(python=sys.executable, address=address))
    script.chmod(0o700)

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=_serve, args=(listener.accept()[0], module, preload), daemon=True).start()

    threading.Thread(target=accept, name="stand-in", daemon=True).start()
    return script


def raftctl() -> str:
    """Return the path of a stand-in for raftctl."""
    return str(program("raftctl", RAFTCTL_MODULES))


def search_path(*others: str) -> str:
    """Return a value of PATH that has the stand-in for raftctl, and then these directories."""
    return os.pathsep.join((os.path.dirname(raftctl()), *others))


def _serve(connection: socket.socket, module: str, preload: tuple[str, ...]) -> None:
    def report() -> None:
        with contextlib.suppress(OSError):
            connection.sendall(b"%d\n" % process.wait())

    # The stand-in may be killed at any moment.
    with connection, contextlib.suppress(EOFError, OSError):
        with contextlib.ExitStack() as stack:
            streams = [stack.enter_context(open(one, "rb", 0)) for one in socket.recv_fds(connection, 1, 3)[1]]
            arguments, variables, directory = marshal.load(stack.enter_context(connection.makefile("rb")))
            command = ["tests.support.programs.in_directory", directory, module, *arguments]
            process = Forked(command, variables, streams, preload)
        try:
            connection.sendall(b"%d\n" % process.pid)
            threading.Thread(target=report, daemon=True).start()
            connection.recv(1)
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
