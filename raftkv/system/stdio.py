"""The standard streams of `raftkv` and `raftctl`: output is complete, or the exit status is not 0.

Python's own streams drop the rest of a partial write if they are unbuffered, lose data or end early if their descriptor
is non-blocking, and are None if it is closed. `run_command` replaces them, so commands simply use `print`, `sys.stdout`
and `sys.stdin`. As in Go, output needs no flush: bytes are written immediately, and text at the end of each line.

Whatever they write to a terminal passes `terminal.escaped`, because it may contain text that any client has stored.
Only `unescaped` leads around that.
"""

import contextlib
import errno
import io
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, TextIO

from raftkv.system import signals, terminal

_POLL_SECONDS = 0.01


class StreamError(Exception):
    """Standard input or output has failed.

    It is not an `OSError`, so handlers of errors of files and sockets let it pass.
    """


class _Stream(io.RawIOBase):
    """A standard stream without a buffer. It waits for a non-blocking descriptor, and remembers its first error."""

    def __init__(self, original: TextIO | None, description: str) -> None:
        buffer = original and original.buffer
        # Use Python's raw stream instead of the descriptor, because a console on Windows needs other system calls.
        self._raw: Any = getattr(buffer, "raw", buffer)
        self.name = getattr(original, "name", description)
        self._description = description
        self._is_terminal = self._raw is not None and bool(self._raw.isatty())
        self.error: OSError | None = None

    def fileno(self) -> int:
        if self._raw is None:
            raise io.UnsupportedOperation(f"{self._description} is closed")
        return int(self._raw.fileno())

    def isatty(self) -> bool:
        return self._is_terminal

    def _transfer(self, buffer: Any) -> int:
        """Read into `buffer` or write from it, and return the number of bytes, which may be fewer than it has."""
        reading = self.readable()
        try:
            if self._raw is None:
                raise OSError(errno.EBADF, "it is closed")
            while (count := self._raw.readinto(buffer) if reading else self._raw.write(buffer)) is None:
                try:
                    select.select([self] if reading else [], [] if reading else [self], [])
                except OSError:
                    # Windows can select only sockets.
                    time.sleep(_POLL_SECONDS)
            return int(count)
        except OSError as error:
            self.error = self.error or error
            reason = (error.strerror or str(error)).lower()
            raise StreamError(f"could not {'read' if reading else 'write to'} {self._description}: {reason}") from error


class _Input(_Stream):
    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._transfer(buffer)


class _Output(_Stream):
    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        rest = memoryview(data)
        while rest:
            rest = rest[self._transfer(rest) :]
        return len(data)


class _Diagnostics(_Output):
    """Standard error. A lost message changes the exit status, but must not interrupt the work that it describes."""

    def write(self, data: Any) -> int:
        with contextlib.suppress(StreamError):
            super().write(data)
        return len(data)


class _Terminal(io.RawIOBase):
    """An output that is a terminal. It escapes whatever the terminal would interpret."""

    def __init__(self, output: _Output, encoding: str) -> None:
        self.output = output
        self.name = output.name
        self._encoding = encoding

    def fileno(self) -> int:
        return self.output.fileno()

    def isatty(self) -> bool:
        return True

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self.output.write(terminal.escaped(str(data, self._encoding, "surrogateescape")).encode(self._encoding))
        return len(data)


class _SingleLines(io.TextIOWrapper):
    """Text for a terminal, in which only the end of a write can end a line."""

    def write(self, text: str) -> int:
        line = text.removesuffix("\n")
        super().write(terminal.one_line(line) + text[len(line) :])
        return len(text)


def print_lines(text: str, stream: TextIO | None = None) -> None:
    """Print a text of our own, such as the help, whose newlines begin lines. `stream` is by default stdout."""
    stream = stream or sys.stdout
    print(*(text.split("\n") if isinstance(stream, _SingleLines) else [text]), sep="\n", file=stream)


def unescaped(stream: TextIO) -> TextIO:
    """Return a standard stream for colors and movements of the cursor. The caller must escape the text between them."""
    buffer = getattr(stream, "buffer", None)
    if not isinstance(buffer, _Terminal):
        return stream
    return _Borrowed(buffer.output, stream.encoding, stream.errors, newline="\n", write_through=True)


class _Borrowed(io.TextIOWrapper):
    """Text for an output that stays open after this object is collected."""

    def close(self) -> None:
        pass


def run_command(command: Callable[[], int], *, prefix: str, single_lines: bool = False) -> int:
    """Run `command` with reliable standard streams, and return the exit status of the process.

    That is the result of `command` or the code of its `SystemExit`, unless it is 0 although a stream has failed. A
    `StreamError` ends the command, also in another thread. It is reported in one line that begins with `prefix`, and
    the status is 1. If the reader has exited, nothing is reported and the process dies of SIGPIPE. It also dies of a
    signal if `command` returns its negative number.

    Text on standard input and output is UTF-8, regardless of the locale. Other bytes pass as surrogate escapes.

    With `single_lines`, a terminal shows a newline within a text as an escape, so that a name cannot forge a line.
    Several lines are then printed by `print_lines`, or as bytes.
    """
    _reserve_descriptors()
    source = _Input(sys.stdin, "standard input")
    output = _Output(sys.stdout, "standard output")
    diagnostics = _Diagnostics(sys.stderr, "standard error")

    def failure_status() -> int:
        error = source.error or output.error or diagnostics.error
        return 0 if error is None else -signals.SIGPIPE if terminal.is_broken_pipe(error) else 1

    def report(error: BaseException) -> int:
        if not terminal.is_broken_pipe(error.__cause__):
            print(f"{prefix}{error}", file=sys.stderr)
        return failure_status()

    def thread_failed(failure: threading.ExceptHookArgs) -> None:
        if isinstance(failure.exc_value, StreamError):
            # Exit from this thread, because the main thread may be blocked in a call that nothing can interrupt.
            signals.exit_now(report(failure.exc_value))
        previous_hook(failure)

    previous_hook = threading.excepthook
    stdin = io.TextIOWrapper(io.BufferedReader(source), "utf-8", "surrogateescape")
    stdout = _lines(output, "utf-8", "surrogateescape", single=single_lines)
    stderr = _lines(
        diagnostics, sys.stderr.encoding if sys.stderr else "utf-8", "backslashreplace", single=single_lines
    )
    # On Windows, getpass echoes the password unless `stdin` is `__stdin__`.
    with (
        _replaced(sys, stdin=stdin, __stdin__=stdin, stdout=stdout, stderr=stderr),
        _replaced(threading, excepthook=thread_failed),
    ):
        try:
            status = _status(command)
            stdout.flush()
        except* StreamError as errors:
            status = report(_first(errors))
        stderr.flush()
    # Closing standard input would wait for a thread that still reads it.
    stdin.detach()
    if (status := status or failure_status()) < 0:
        signals.exit_now(status)
    return status


def _status(command: Callable[[], int]) -> int:
    try:
        return command()
    except SystemExit as ended:
        if isinstance(ended.code, str):
            raise
        return ended.code or 0


def _first(error: BaseException) -> BaseException:
    return _first(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def _lines(stream: _Output, encoding: str, errors: str, *, single: bool) -> TextIO:
    if not stream.isatty():
        return io.TextIOWrapper(stream, encoding, errors, newline="\n", line_buffering=True)
    kind = _SingleLines if single else io.TextIOWrapper
    return kind(_Terminal(stream, encoding), encoding, errors, newline="\n", line_buffering=True)


def _reserve_descriptors() -> None:
    """Occupy descriptors 0 to 2 if they are closed. Otherwise a data file could get one, and be printed into."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(descriptor)


@contextlib.contextmanager
def _replaced(module: object, **values: object) -> Iterator[None]:
    previous = {name: getattr(module, name) for name in values}
    vars(module).update(values)
    try:
        yield
    finally:
        vars(module).update(previous)
