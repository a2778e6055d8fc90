"""Fetches a range completely before it is used, with little memory.

Pages are read at one revision, which a compaction may remove at any time. So they must not wait for a slow consumer,
such as the reader of a pipe or the destination of a mirror. They are kept in a temporary file instead.
With `-w json`, that file holds the output, which is at least a third larger.

etcd limits a page by its number of keys, also in RangeStream, and tells the size of no value in advance. So a page is
bounded by refusing a large response, and asking for fewer keys. grpcio refuses it before it receives the content.
"""

import contextlib
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import IO, NamedTuple
lazy import tempfile
lazy from concurrent.futures import Future, ThreadPoolExecutor

from raftctl.session import session
from raftkv.client import internal
from raftkv.client.errors import ClientError
from raftkv.client.internal import Connections
from raftkv.client.rpcs import RANGE_STREAM, range_rpc
from raftkv.errors import Compacted
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.protocol.status import Code

MEMORY_BYTES = 8 << 20
"""Maximum bytes of pages kept in memory, unless the temporary file cannot be written."""
MAX_PAGE_BYTES = 4 << 20
"""Maximum size of a page with several keys. Receiving and printing it takes several times as much memory."""
PAGED_ATTEMPTS = 2
"""Number of times that a compaction may interrupt paging, before the range is fetched with a single request."""
SWITCH_SECONDS = 0.0001
"""Python's switch interval while pages are formatted. A request takes the interpreter lock several times, so with the
default of 5 ms, the request would be sent only after the formatting."""

type Format = Callable[[RangeResponse], bytes]
type Call = Callable[[RangeRequest], RangeResponse]
type _Encoded = tuple[RangeResponse, bytes]


class Range(NamedTuple):
    """The response to a Range request, in parts."""

    summary: RangeResponse
    """The header, `more` and `count` of the whole range."""
    pages: Iterable[RangeResponse]
    """The pages in order. Use only their `kvs`: the other fields need not describe the whole range."""
    formatted: Iterable[bytes] | None = None
    """The output for each page, if it was formatted while the range was fetched. `pages` is empty then."""


def whole(response: RangeResponse) -> Range:
    """Return a complete response as a range of one page."""
    return Range(response, [response])


@contextlib.contextmanager
def read(
    request: RangeRequest,
    progress: Callable[[int, int], None] | None = None,
    *,
    stream: bool = False,
    format_page: Format | None = None,
) -> Iterator[Range]:
    """Fetch a range from the cluster of the running command, and keep it until the block ends.

    Args:
        request, progress, format_page: as for `fetch`.
        stream: whether RangeStream is tried before pages.

    Raises:
        Failure: the global flags are invalid.
        ClientError: a request failed.
    """
    rpc = range_rpc(request)
    with contextlib.ExitStack() as stack:
        with session().connections() as connections:
            call = partial(connections.call, rpc)
            if stream or _suits_paging(request):
                with for_pages(connections) as limited:
                    page, chunks = partial(limited.call, rpc), partial(_chunks, limited) if stream else None
                    fetching = fetch(call, request, chunks, page=page, progress=progress, format_page=format_page)
                    found = stack.enter_context(fetching)
            else:
                found = whole(call(request))
        yield found


def for_pages(connections: Connections) -> contextlib.closing[Connections]:
    """Return other connections, which refuse responses above `MAX_PAGE_BYTES`. gRPC has no such limit for one call."""
    return contextlib.closing(Connections(replace(connections.settings, max_response_bytes=MAX_PAGE_BYTES)))


def _chunks(connections: Connections, request: RangeRequest) -> Iterator[RangeResponse]:
    for chunk in connections.call_stream(RANGE_STREAM, request, connections.settings.timeout):
        yield chunk.range_response


@contextlib.contextmanager
def fetch(
    call: Call,
    request: RangeRequest,
    stream: Callable[[RangeRequest], Iterable[RangeResponse]] | None = None,
    *,
    page: Call | None = None,
    progress: Callable[[int, int], None] | None = None,
    format_page: Format | None = None,
) -> Iterator[Range]:
    """Fetch what `call(request)` would return, and keep it until the block ends.

    Args:
        call: sends a request, and accepts a response of any size.
        request: the request for the whole range.
        stream: returns the chunks of a RangeStream call, which replace the pages unless one is too large.
        page: sends the request for a page, and refuses a large response; None: `call`, which does not bound the memory.
        progress: called with the number of keys so far, and their total.
        format_page: returns the output for a page. A thread calls it while the server assembles the next page.

    Raises:
        ClientError: a request failed.
    """
    attempts = PAGED_ATTEMPTS if stream or _suits_paging(request) else 0
    while attempts:
        with contextlib.closing(Spool()) as spool:
            try:
                pages = _encoded(stream(request)) if stream else _pages(call, page or call, request)
                summary = _collect(_formatted(pages, format_page) if format_page else pages, spool, progress)
            except Compacted:
                attempts -= 1
                continue
            except internal.MissingKeys:
                break
            except ClientError as error:
                if not stream or error.code is not Code.RESOURCE_EXHAUSTED:
                    raise
                if not _suits_paging(request):
                    break
                stream = None  # A chunk was too large, so read pages.
                continue
            yield Range(summary, (), spool.stored()) if format_page else Range(summary, spool)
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


def _pages(call: Call, page: Call, request: RangeRequest) -> Iterator[_Encoded]:
    pages = internal.Pages(request)
    while True:
        try:
            response = page(pages.request)
        except ClientError as error:
            # A server may also run out of time while it assembles an enlarged page of unexpectedly large values.
            late = error.code is Code.DEADLINE_EXCEEDED and pages.request.limit > pages.FIRST_KEYS
            if error.code is not Code.RESOURCE_EXHAUSTED and not late:
                raise
            if pages.shrink():
                continue
            response = call(pages.request)
        data = response.SerializeToString()
        yield response, data
        if not pages.take(response, len(data)):
            return


def _encoded(chunks: Iterable[RangeResponse]) -> Iterator[_Encoded]:
    return ((chunk, chunk.SerializeToString()) for chunk in chunks)


def _formatted(pages: Iterable[_Encoded], format_page: Format) -> Iterator[_Encoded]:
    """Yield each page with its output instead of its encoding. Requests stay in this thread, so Ctrl-C ends them."""
    interval = sys.getswitchinterval()
    sys.setswitchinterval(SWITCH_SECONDS)
    try:
        with ThreadPoolExecutor(1) as pool:
            previous: Future[_Encoded] | None = None
            for page, _ in pages:
                if previous is not None:
                    yield previous.result()
                previous = pool.submit(lambda one: (one, format_page(one)), page)
            if previous is not None:
                yield previous.result()
    finally:
        sys.setswitchinterval(interval)


def _collect(pages: Iterable[_Encoded], spool: Spool, progress: Callable[[int, int], None] | None) -> RangeResponse:
    """Add all pages to `spool`, and return their summary."""
    summary, done = RangeResponse(), 0
    for page, data in pages:
        spool.add(data)
        # The first page describes the whole range. Of the chunks of a stream, only the last one has a header.
        if page.HasField("header") and not summary.HasField("header"):
            summary.header.CopyFrom(page.header)
            summary.count = page.count
        summary.more = page.more
        done += len(page.kvs)
        if progress is not None:
            progress(done, max(done, summary.count))
    return summary


class Spool:
    """A sequence of pages: the first ones in memory, and the others in a temporary file if that can be written."""

    def __init__(self) -> None:
        self._pages: list[bytes | tuple[int, int]] = []
        """Each encoded or formatted page, or its offset and size in the file."""
        self._bytes = 0
        self._file: IO[bytes] | None = None

    def add(self, data: bytes) -> None:
        """Append a page. No page may have been read before."""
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
        return map(RangeResponse.FromString, self.stored())

    def __len__(self) -> int:
        return len(self._pages)

    def stored(self) -> Iterator[bytes]:
        """Yield the pages as they were added, without decoding them."""
        return map(self.page, range(len(self._pages)))

    def page(self, number: int) -> bytes:
        """Return a page as it was added, counting from 0."""
        page = self._pages[number]
        return page if isinstance(page, bytes) else self._read(*page)

    def _read(self, offset: int, size: int) -> bytes:
        assert self._file is not None
        self._file.seek(offset)
        data = self._file.read(size)
        assert len(data) == size
        return data

    def close(self) -> None:
        """Delete the temporary file."""
        if self._file is not None:
            self._file.close()
