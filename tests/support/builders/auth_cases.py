"""Random users, permissions and requests, and a simple model of which requests are allowed.

The model has no merged intervals and no caches: a range is allowed if every key in it is covered by a permission.
"""

import random
from collections.abc import Iterable, Iterator, Mapping, Sequence

from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb

KEYS = (b"a", b"a\0", b"ab", b"b", b"ba", b"c", b"d", b"\xff", b"\0")
ENDS = (b"", b"", b"", b"a\0", b"b", b"c", b"d", b"\xff", b"\xff\xff", b"\0")
LEASES = (0, 0, 1, 2, 3, 99)
Permission = auth_pb2.Permission
type Request = pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest | pb.LeaseRevokeRequest
type Granted = Sequence[Permission]
type Attached = Mapping[int, Iterable[bytes]]


def allowed(granted: Granted, request: Request, attached: Attached) -> bool:
    """Return whether a user with these permissions may make a request."""
    return all(_covered(granted, *need) for need in _needs(request, attached))


type Need = tuple[str, bytes, bytes]


def _needs(request: Request, attached: Attached) -> Iterator[Need]:
    if isinstance(request, pb.RangeRequest):
        yield "read", request.key, request.range_end
    elif isinstance(request, pb.PutRequest):
        yield "write", request.key, b""
        if request.prev_kv:
            yield "read", request.key, b""
        yield from (("write", key, b"") for key in attached.get(request.lease, ()))
    elif isinstance(request, pb.DeleteRangeRequest):
        yield "write", request.key, request.range_end
        if request.prev_kv:
            yield "read", request.key, request.range_end
    elif isinstance(request, pb.LeaseRevokeRequest):
        yield from (("write", key, b"") for key in attached.get(request.ID, ()))
    else:
        yield from (("read", compare.key, compare.range_end) for compare in request.compare)
        for op in (*request.success, *request.failure):
            yield from _needs(getattr(op, op.WhichOneof("request") or ""), attached)


def _covered(granted: Granted, kind: str, key: bytes, range_end: bytes) -> bool:
    wanted = {"read": Permission.READ, "write": Permission.WRITE}[kind]
    spans = [_span(one.key, one.range_end) for one in granted if one.permType in (wanted, Permission.READWRITE)]
    first, end = _span(key, range_end)
    if end is not None and end <= first:
        # An empty range is checked like its first key.
        end = first + b"\0"
    return _all_covered(spans, first, end)


def _all_covered(spans: Sequence[tuple[bytes, bytes | None]], first: bytes, end: bytes | None) -> bool:
    """Check only the first key of the range and the end of each granted range: the first key without permission is one
    of them."""
    candidates = [
        first,
        *(last for _, last in spans if last is not None and first <= last and (end is None or last < end)),
    ]
    return all(any(begin <= key and (last is None or key < last) for begin, last in spans) for key in candidates)


def _span(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    return key, None if range_end == b"\0" else range_end or key + b"\0"


class Cases:
    """Random permissions and requests."""

    def __init__(self, seed: int, *, empty_ranges: bool = True) -> None:
        """`empty_ranges` includes ranges without any key, which etcd does not treat consistently."""
        self.rng = random.Random(seed)
        self._empty_ranges = empty_ranges

    def _range(self) -> tuple[bytes, bytes]:
        key, end = self.rng.choice(KEYS), self.rng.choice(ENDS)
        return key, end if self._empty_ranges or end in (b"", b"\0") or end > key else b""

    def permissions(self) -> list[Permission]:
        """Return the permissions of one role. Each has a different key, and every range contains keys."""
        found: dict[bytes, Permission] = {}
        for _ in range(self.rng.randrange(5)):
            key, end = self.rng.choice(KEYS), self.rng.choice(ENDS)
            if not end or end == b"\0" or end > key:
                kind = self.rng.choice((Permission.READ, Permission.WRITE, Permission.READWRITE, Permission.READWRITE))
                found[key] = Permission(permType=kind, key=key, range_end=end)
        return list(found.values())

    def request(self) -> Request:
        return self.rng.choice((self.range, self.put, self.delete, self.revoke, self.txn, self.txn))()

    def range(self) -> pb.RangeRequest:
        key, range_end = self._range()
        return pb.RangeRequest(key=key, range_end=range_end)

    def put(self) -> pb.PutRequest:
        rng = self.rng
        return pb.PutRequest(key=rng.choice(KEYS), lease=rng.choice(LEASES), prev_kv=rng.random() < 0.3)

    def delete(self) -> pb.DeleteRangeRequest:
        key, range_end = self._range()
        return pb.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=self.rng.random() < 0.3)

    def revoke(self) -> pb.LeaseRevokeRequest:
        return pb.LeaseRevokeRequest(ID=self.rng.choice(LEASES))

    def txn(self, depth: int = 0) -> pb.TxnRequest:
        """Return a short transaction, because almost nobody would be allowed a long one."""
        request = pb.TxnRequest()
        for _ in range(self.rng.choice((0, 0, 1))):
            key, range_end = self._range()
            request.compare.add(key=key, range_end=range_end)
        for branch in (request.success, request.failure):
            for _ in range(self.rng.choice((0, 1, 1, 2))):
                self._operation(branch.add(), depth)
        return request

    def _operation(self, op: pb.RequestOp, depth: int) -> None:
        kind = self.rng.randrange(4 if depth < 3 else 3)
        if kind == 0:
            op.request_range.CopyFrom(self.range())
        elif kind == 1:
            op.request_put.CopyFrom(self.put())
        elif kind == 2:
            op.request_delete_range.CopyFrom(self.delete())
        else:
            op.request_txn.CopyFrom(self.txn(depth + 1))
