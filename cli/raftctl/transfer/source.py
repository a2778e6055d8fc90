"""The file or pipe that `import` reads several times."""

import contextlib
import os
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from io import BufferedReader
from typing import IO

from raftctl.failure import ERROR, Failure
from raftctl.session import session
from raftkv.system import packing
from raftkv.system.text import TooLong, read_line


class Source:
    """A file or a pipe, which may be in gzip.

    A pipe is copied into a private, unlinked file while it is read for the first time. Its lines are thus checked
    before more of them take up the disk.
    """

    def __init__(self, file: BufferedReader) -> None:
        self.label = "standard input" if file.name == "<stdin>" else str(file.name)
        self._file = file
        self._size = os.fstat(file.fileno()).st_size if file.seekable() else None
        self._stream = packing.contents(file)
        self._copy: IO[bytes] | None = None

    def lines(self) -> Iterator[bytes]:
        """Yield all lines. The first iteration must reach the end before another one begins.

        Raises:
            Failure: a line is too long, or the input cannot be read, unpacked or copied.
        """
        if self._size is not None or self._copy is not None:
            stream = self._copy or self._stream
            stream.seek(0)
            yield from self._read(stream)
            return
        try:
            self._copy = tempfile.TemporaryFile()  # noqa: SIM115
            for line in self._read(self._stream):
                self._copy.write(line)
                yield line
            self._copy.flush()
        except OSError as error:
            remedy = "set TMPDIR to a directory with free space, or import a file"
            raise Failure(f"cannot keep the input in a temporary file ({error.strerror}): {remedy}") from error

    def _read(self, stream: IO[bytes]) -> Iterator[bytes]:
        source = f"a line of {self.label}"
        try:
            yield from iter(partial(read_line, stream, source, session().input_bytes), b"")
        except TooLong as error:
            raise session().too_long(source, ERROR) from error
        except packing.UNPACKING_ERRORS as error:
            raise Failure(f"cannot unpack {self.label} ({error}): copy it again, or export the keys again") from error
        except OSError as error:
            raise Failure(f"cannot read {self.label}: {error.strerror}") from error

    def report(self, show: Callable[[int, int], None]) -> None:
        """Call `show` with the bytes that were read and their total, unless this is a pipe."""
        if self._size is not None:
            show(self._file.tell(), self._size)

    def close(self) -> None:
        """Remove the copy."""
        if self._copy is not None:
            # Closing repeats a write that has failed, and whose error was reported.
            with contextlib.suppress(OSError):
                self._copy.close()
