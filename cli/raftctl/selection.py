"""The keys of a range that pass a test in raftctl, for `get --match` and `get --grep`."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase

from raftctl.failure import warn
from raftctl.reading.ranges import Range, Spool
from raftctl.search import Search
from raftctl.session import session
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse


@contextlib.contextmanager
def select(
    request: RangeRequest, fetch: Callable[[RangeRequest], Range], globs: Sequence[bytes], text: bytes | None
) -> Iterator[Selection]:
    """Answer a request with only some of its keys. After the block, warn about values that could not be searched.

    Args:
        request: its limit and its count apply to the selected keys.
        fetch: reads a range.
        globs: a key must match one of them, if there are any.
        text: a key or its decoded value must contain it, unless it is None.
    """
    search = None if text is None else Search(text, session().view.keyring)

    def is_wanted(kv: KeyValue) -> bool:
        if globs and not any(fnmatchcase(kv.key, glob) for glob in globs):
            return False
        return search is None or search.matches(kv.key, kv.value)

    candidates = RangeRequest()
    candidates.CopyFrom(request)
    candidates.limit, candidates.count_only = 0, False
    candidates.keys_only = (request.keys_only or request.count_only) and search is None
    with contextlib.closing(Selection(request, fetch(candidates), is_wanted)) as selection:
        if request.count_only:
            list(selection)
        yield selection
    if search and search.undecoded:
        warn(search.summary())


class Selection:
    """The pages that answer a request as if only the wanted keys existed.

    Keys are tested during the first iteration, so the first ones can be printed early. `summary` is complete after it.
    """

    def __init__(self, request: RangeRequest, found: Range, is_wanted: Callable[[KeyValue], bool]) -> None:
        self.summary = found.summary
        self.has_candidates, self.summary.count = found.summary.count > 0, 0
        self._request, self._is_wanted = request, is_wanted
        self._unread, self._selected = iter(found.pages), Spool()

    def __iter__(self) -> Iterator[RangeResponse]:
        yield from self._selected
        for page in self._unread:
            kvs = [kv for kv in page.kvs if self._is_wanted(kv)]
            room = max(0, self._request.limit - self.summary.count) if self._request.limit > 0 else len(kvs)
            self.summary.count += len(kvs)
            if kvs and not self._request.count_only:
                self.summary.more = len(kvs) > room
                selected = RangeResponse(kvs=kvs[:room])
                for kv in selected.kvs if self._request.keys_only else ():
                    kv.ClearField("value")
                self._selected.add(selected.SerializeToString())
                yield selected

    def close(self) -> None:
        """Delete the temporary file."""
        self._selected.close()
