"""Split a range into pages. Without I/O."""

from raftkv.client.errors import Refused
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code


class MissingKeys(Refused):
    """The pages of a range have fewer keys than the server counted. kine does that if the range has no end."""

    def __init__(self, received: int, expected: int) -> None:
        problem = f"the server returned only {received} of {expected} keys in pages"
        super().__init__(Code.DATA_LOSS, f"{problem}: read a prefix, or the whole range with one request")


class Pages:
    """Read a range in key order in pages, all at the revision of the first.

    Send `request` and pass the response to `take`, until that returns False. The first page is limited to a few keys.
    The sizes of their values determine how many keys fill the next page of about `page_bytes`. Later values may
    be much larger, so a page has at most twice as many keys as the previous one, and `shrink` reduces it.
    """

    FIRST_KEYS = 64
    MAX_KEYS = 10_000

    def __init__(self, request: pb.RangeRequest, *, page_bytes: int = 1 << 20) -> None:
        """Copy `request`, whose limit applies to all pages together. It must not filter by revision.

        Raises:
            ValueError: the request has a sort order other than by ascending key.
        """
        by_key = request.sort_target == pb.RangeRequest.KEY and request.sort_order != pb.RangeRequest.DESCEND
        if not by_key:
            raise ValueError("pages are only available in ascending order of keys")
        self.request = pb.RangeRequest()
        self.request.CopyFrom(request)
        self._limit = max(request.limit, 0)
        self._received = self._expected = 0
        self._page_bytes = page_bytes
        self._reduced_keys = self._reduced_until = 0
        """Maximum keys of a page after `shrink`, and the number of received keys up to which that applies."""
        self._set_limit(self.FIRST_KEYS)

    def take(self, response: pb.RangeResponse, size: int = 0) -> bool:
        """Set `request` to the next page; return False if this was the last one.

        `size` is that of the encoded response, if the caller knows it. Otherwise the response is encoded to find out.

        Raises:
            MissingKeys: the pages ended before the count of the first one, and before the limit.
        """
        if not self._received:
            self._expected = min(response.count, self._limit or response.count)
        keys = len(response.kvs)
        self._received += keys
        if not response.more or not keys or (self._limit and self._received >= self._limit):
            if self._received < self._expected:
                raise MissingKeys(self._received, self._expected)
            return False
        self.request.key = response.kvs[-1].key + b"\0"
        self.request.revision = max(self.request.revision, 0) or response.header.revision
        self._set_limit(min(keys * self._page_bytes // max(size or response.ByteSize(), 1), 2 * keys))
        return True

    def shrink(self) -> bool:
        """Set `request` to fewer keys, because its response was too large; return False if it has only one."""
        keys = self.request.limit
        # A server assembles even a page that is then refused. So go far down at once, and stay there for the keys of
        # that page, among which the large values are.
        self._reduced_keys, self._reduced_until = max(keys // 32, 1), self._received + keys
        self._set_limit(keys)
        return keys > 1

    def _set_limit(self, keys: int) -> None:
        keys = min(max(keys, 1), self._reduced_keys if self._received < self._reduced_until else self.MAX_KEYS)
        self.request.limit = min(keys, self._limit - self._received) if self._limit else keys
