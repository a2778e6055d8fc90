"""A child process that receives sockets from its parent on its standard input, until the parent ends.

That input is a Unix socket. On Windows it is a pipe, which carries lines with the results of `socket.share`.
"""

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
lazy import select

_PARENT_POLL_SECONDS = 0.1
_ANNOUNCEMENT = b"receiver "
"""Start of the line in which the child reports its process ID on Windows."""


class Receiver:
    """The parent's view of a child that calls `received`. The child does not get the terminal's Ctrl-C."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], output: int) -> None:
        """Start the child, with the descriptor `output` as its stdout and stderr."""
        if sys.platform == "win32":
            pipe, group = subprocess.PIPE, subprocess.CREATE_NEW_PROCESS_GROUP
            self.process = subprocess.Popen(
                command, bufsize=0, stdin=pipe, stdout=pipe, stderr=output, env=environment, creationflags=group
            )
            assert self.process.stdin is not None
            assert self.process.stdout is not None
            self._channel = self.process.stdin
            # In a virtual environment, `process` is only a launcher of the real interpreter.
            with self.process.stdout as lines:
                self._pid = next((int(line.split()[-1]) for line in lines if _ANNOUNCEMENT in line), 0)
        else:
            self._channel, theirs = socket.socketpair()
            with theirs, contextlib.ExitStack() as on_error:
                on_error.enter_context(self._channel)
                self.process = subprocess.Popen(
                    command, stdin=theirs.fileno(), stdout=output, stderr=output, env=environment, process_group=0
                )
                on_error.pop_all()

    def send(self, passed: Sequence[socket.socket]) -> None:
        """Give the child duplicates of these sockets.

        Raises:
            ConnectionError: the child has ended.
        """
        if sys.platform == "win32":
            try:
                self._channel.write(" ".join(one.share(self._pid).hex() for one in passed).encode() + b"\n")
            except OSError as error:
                raise ConnectionError(*error.args) from error
        else:
            socket.send_fds(self._channel, [b"s"], [one.fileno() for one in passed])

    def close(self) -> None:
        """Kill the child. In a fork of this process, `Popen` considers the child as ended, and so leaves it alone."""
        with self._channel:
            self.process.kill()
            self.process.wait()


def received(parent: int, count: int) -> Iterator[list[socket.socket]]:
    """Yield the `count` sockets of each `Receiver.send`, until the process with the ID `parent` ends."""
    if sys.platform == "win32":
        os.write(1, b"%s%d\n" % (_ANNOUNCEMENT, os.getpid()))
        os.dup2(2, 1)
        with open(os.dup(0), encoding="ascii") as lines, open(os.devnull, "rb") as nothing:
            # A library that inspects the standard input while it is loaded would wait for the pending read.
            os.dup2(nothing.fileno(), 0)
            for line in lines:
                yield [socket.fromshare(bytes.fromhex(word)) for word in line.split()]
    else:
        with socket.socket(fileno=0) as channel:
            # The socket does not show the parent's end while a fork of the parent has it too. A parent-death signal
            # would come too early, when the thread ends that has started this process.
            while os.getppid() == parent:
                if select.select([channel], [], [], _PARENT_POLL_SECONDS)[0]:
                    _, descriptors, _, _ = socket.recv_fds(channel, 1, count)
                    if not descriptors:
                        return
                    yield [socket.socket(fileno=descriptor) for descriptor in descriptors]
