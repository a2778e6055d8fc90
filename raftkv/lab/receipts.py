"""Finds lost writes. Each write creates a key of its own, its receipt, which must exist from then on."""

from raftkv.client import AsyncClient, rpcs
from raftkv.pb.rpc_pb2 import RangeRequest

PAGE_RECEIPTS = 2500
"""Maximum number of receipts that one request looks for. An audit sends at most two requests."""


def receipt_key(number: int) -> bytes:
    """Return the key of a write's receipt."""
    return b"/lab/receipts/%08d" % number


class Receipts:
    """The acknowledged writes, and the result of looking for their receipts."""

    def __init__(self) -> None:
        self.checked = 0
        """Number of writes that an audit has looked for."""
        self.lost: set[bytes] = set()
        """Receipts that an audit has missed."""
        self._numbers: list[int] = []
        self._next_older = 0

    def add(self, number: int) -> None:
        """Record that a write has been acknowledged."""
        self._numbers.append(number)

    async def audit(self, client: AsyncClient) -> None:
        """Look for the newest receipts, and for the next page of older ones, so that each is read again and again.

        Raises:
            ClientError: a read has failed. The next audit repeats it.
        """
        start = min(self.checked, max(0, len(self._numbers) - PAGE_RECEIPTS))
        self.checked = await self._check_page(client, start)
        if start:
            end = await self._check_page(client, self._next_older)
            self._next_older = end if end < start else 0

    async def _check_page(self, client: AsyncClient, start: int) -> int:
        """Look for the receipts from position `start` on, and return the position after them."""
        expected = set(map(receipt_key, self._numbers[start : start + PAGE_RECEIPTS]))
        request = RangeRequest(
            key=min(expected, default=receipt_key(0)),
            range_end=max(expected, default=receipt_key(0)) + b"\0",
            keys_only=True,
        )
        self.lost |= expected - {one.key for one in (await client.call(rpcs.RANGE, request)).kvs}
        return start + len(expected)
