"""Reading a file that may be in gzip."""

import gzip
import io
import zlib
from typing import IO, cast

UNPACKING_ERRORS = (gzip.BadGzipFile, EOFError, zlib.error)
"""The errors of reading a damaged or incomplete gzip file."""
_GZIP = b"\x1f\x8b"


def contents(file: io.BufferedReader) -> IO[bytes]:
    """Return a stream that unpacks a file or a pipe as it is read, or `file` itself if it is not in gzip."""
    # A pipe may have only one byte so far.
    start = file.peek(len(_GZIP))[: len(_GZIP)]
    return cast(IO[bytes], gzip.open(file)) if start and _GZIP.startswith(start) else file
