"""Fetches a range completely before it is used, with little memory.

Pages are read at one revision, which a compaction may remove at any time. So they must not wait for a slow consumer,
such as the reader of a pipe or the destination of a mirror. They are kept in a temporary file instead.
"""

import contextlib
import tempfile
from collections.abc import Callable, Iterable, Iterator
from typing import IO, NamedTuple

from raftkv.client._core.paging import MissingKeys, Pages
from raftkv.errors import Compacted
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse

MEMORY_BYTES = 8 << 20
"""Maximum bytes of pages kept in memory, unless the temporary file cannot be written."""
PAGED_ATTEMPTS = 2
"""Number of times that a compaction may interrupt paging, before the range is fetched with a single request."""

Call = Callable[[RangeRequest], RangeResponse]


class Range(NamedTuple):
    """The response to a Range request, in parts."""

    summary: RangeResponse
    """The header, `more` and `count` of the whole range."""
    pages: Iterable[RangeResponse]
    """The pages in order. Use only their `kvs`: the other fields need not describe the whole range."""


def whole(response: RangeResponse) -> Range:
    """Return a complete response as a range of one page."""
    return Range(response, [response])


@contextlib.contextmanager
def fetch(
    call: Call, request: RangeRequest, stream: Callable[[RangeRequest], Iterable[RangeResponse]] | None = None
) -> Iterator[Range]:
    """Fetch what `call(request)` would return, and keep it until the block ends.

    `stream` returns the chunks of a RangeStream call, which then replace the pages.

    Raises:
        ClientError: a request failed.
    """
    for _ in range(PAGED_ATTEMPTS if stream or _suits_paging(request) else 0):
        with contextlib.closing(_Spool()) as spool:
            try:
                summary = _collect(stream(request) if stream else _pages(call, request), spool)
            except Compacted:
                continue
            except MissingKeys:
                break
            yield Range(summary, spool)
            return
    # Fall back to a single request, which a compaction cannot interrupt. If the caller asked for a compacted revision,
    # this raises `Compacted`.
    yield whole(call(request))


def _suits_paging(request: RangeRequest) -> bool:
    # To filter or sort a page, etcd reads all remaining keys, so paging would take quadratic time.
    filtered = (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )
    by_key = request.sort_target == RangeRequest.KEY and request.sort_order == RangeRequest.NONE
    return bool(request.range_end) and by_key and not filtered and not request.count_only


def _pages(call: Call, request: RangeRequest) -> Iterator[RangeResponse]:
    pages = Pages(request)
    while True:
        response = call(pages.request)
        yield response
        if not pages.take(response):
            return


def _collect(pages: Iterable[RangeResponse], spool: "_Spool") -> RangeResponse:
    """Add all pages to `spool`, and return their summary."""
    summary = RangeResponse()
    for page in pages:
        spool.add(page)
        # The first page describes the whole range. Of the chunks of a stream, only the last one has a header.
        if page.HasField("header") and not summary.HasField("header"):
            summary.header.CopyFrom(page.header)
            summary.count = page.count
        summary.more = page.more
    return summary


class _Spool:
    """A sequence of pages: the first ones in memory, and the others in a temporary file if that can be written."""

    def __init__(self) -> None:
        self._pages: list[bytes | tuple[int, int]] = []
        """Each encoded page, or its offset and size in the file."""
        self._bytes = 0
        self._file: IO[bytes] | None = None

    def add(self, page: RangeResponse) -> None:
        data = page.SerializeToString()
        self._bytes += len(data)
        place = self._write(data) if self._bytes > MEMORY_BYTES else None
        self._pages.append(place or data)

    def _write(self, data: bytes) -> tuple[int, int] | None:
        # Return None to fall back to memory: like etcdctl, raftctl must work without a writable disk.
        with contextlib.suppress(OSError):
            # Disable buffering: data left in the buffer by a failed write would make later reads fail too.
            self._file = self._file or tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
            offset = self._file.tell()
            if self._file.write(data) == len(data):
                return offset, len(data)
        return None

    def __iter__(self) -> Iterator[RangeResponse]:
        for page in self._pages:
            yield RangeResponse.FromString(page if isinstance(page, bytes) else self._read(*page))

    def _read(self, offset: int, size: int) -> bytes:
        assert self._file is not None
        self._file.seek(offset)
        data = self._file.read(size)
        assert len(data) == size
        return data

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
