"""Random operations on a few keys, for the clients of `Recorder` and of the simulation.

Tests name seeds of the simulation. Adding, removing or reordering a draw here changes the run of every seed.
"""

import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from hashlib import shake_128
from typing import Protocol

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from raftkv.testing.checkers.history import ClientOperation, History
from raftkv.testing.checkers.linearizability import FOREVER, Access

type Operation = Callable[[], Awaitable[object]]


class Observed(Protocol):
    """What all clients of a run have observed so far."""

    history: History
    accesses: dict[bytes, list[Access]]
    revision: int


def random_key(rng: random.Random, count: int) -> bytes:
    """Draw one of `count` keys."""
    # The minimum of two draws favours low numbers, so that some keys are hot.
    return b"k/%03d" % min(rng.randrange(count), rng.randrange(count))


@dataclass(kw_only=True)
class RandomOperations:
    """Draws the requests of one client, and sends them with `call`, which records them."""

    client: int
    rng: random.Random
    observed: Observed
    call: Callable[[str, Message], Awaitable[ClientOperation]]
    now: Callable[[], int]
    refused: Callable[[ClientOperation], bool]
    """Whether the client knows that an operation had no effect."""
    keys: int
    registers: int
    value_bytes: int
    """Size of a large value."""

    def key(self) -> bytes:
        """Draw a key."""
        return random_key(self.rng, self.keys)

    def value(self) -> bytes:
        """Return a value that contains the number of the next operation. One in four is easy to compress."""
        size = self.rng.choice((0, 0, 10, 100, self.value_bytes))
        number = len(self.observed.history.operations) + 1
        return b"%d." % number + (shake_128(b"%d" % number).digest(size) if number % 4 else b"x" * size)

    async def put(self, leases: Sequence[int] = ()) -> ClientOperation:
        """Put a key, sometimes with one of the leases."""
        request = rpc_pb2.PutRequest(key=self.key(), prev_kv=self.rng.random() < 0.3)
        if leases and self.rng.random() < 0.3:
            request.lease = self.rng.choice(leases)
        request.value = self.value()
        return await self.call("put", request)

    async def get(self) -> None:
        """Read one key."""
        await self.call("range", rpc_pb2.RangeRequest(key=self.key(), serializable=self.rng.random() < 0.2))

    async def get_range(self) -> None:
        """Read some keys or all, sometimes at an old revision."""
        rng = self.rng
        first, end = sorted((self.key(), self.key()))
        whole = rng.random() < 0.3
        request = rpc_pb2.RangeRequest(
            key=b"k/" if whole else first,
            range_end=b"k0" if whole else end + b"\0",
            limit=rng.choice((0, 0, 0, 1, 3)),
            serializable=rng.random() < 0.2,
            keys_only=rng.random() < 0.1,
            count_only=rng.random() < 0.1,
        )
        if rng.random() < 0.3:
            request.revision = max(1, self.observed.revision - rng.randrange(30))
        await self.call("range", request)

    async def txn(self) -> None:
        """Run a transaction that writes in both branches."""
        rng = self.rng
        request = rpc_pb2.TxnRequest(compare=[self._compare() for _ in range(rng.choice((0, 1, 1, 2)))])
        for branch in (request.success, request.failure):
            keys = sorted({self.key() for _ in range(3)})
            for key in keys[: rng.randrange(1, 4)]:
                op = branch.add()
                which = rng.random()
                if which < 0.6:
                    op.request_put.key, op.request_put.value = key, self.value()
                    op.request_put.prev_kv = rng.random() < 0.3
                elif which < 0.8:
                    op.request_delete_range.key = key
                else:
                    op.request_range.key, op.request_range.range_end = key, key + b"\xff"
                    if rng.random() < 0.3:
                        # Whether the revision is compacted or not, all members must agree on the outcome.
                        op.request_range.revision = max(1, self.observed.revision + 2 - rng.randrange(40))
        for branch in (request.success, request.failure):
            # A transaction that writes in neither branch would be a "read-txn".
            if not any(op.HasField("request_put") for op in branch):
                op = branch.add()
                op.request_put.key, op.request_put.value = b"t/%d" % self.client, self.value()
        await self.call("txn", request)

    async def read_txn(self) -> None:
        """Run a transaction that only reads."""
        request = rpc_pb2.TxnRequest(compare=[self._compare()])
        for branch in (request.success, request.failure):
            for _ in range(2):
                branch.add().request_range.key = self.key()
        await self.call("read-txn", request)

    async def delete(self) -> None:
        """Delete one key or a range."""
        request = rpc_pb2.DeleteRangeRequest(key=self.key(), prev_kv=self.rng.random() < 0.3)
        if self.rng.random() < 0.2:
            request.range_end = self.key() + b"\0"
        await self.call("delete", request)

    async def compact(self, keep: int = 0) -> None:
        """Compact the history, except for at least `keep` revisions."""
        revision = max(1, self.observed.revision - keep - self.rng.randrange(40))
        await self.call("compact", rpc_pb2.CompactionRequest(revision=revision))

    async def access_register(self, *, read_only: bool = False) -> None:
        """Access a key that only this method uses, for the linearizability checker."""
        rng = self.rng
        key = b"r/%d" % rng.randrange(self.registers)
        kind = "get" if read_only else rng.choices(("put", "get", "delete", "cas"), (7, 7, 2, 4))[0]
        value = b"%d" % (len(self.observed.history.operations) + 1)
        access = Access(kind, self.now(), FOREVER, value if kind in ("put", "cas") else None)
        if kind == "put":
            operation = await self.call("put", rpc_pb2.PutRequest(key=key, value=value))
        elif kind == "get":
            operation = await self.call("range", rpc_pb2.RangeRequest(key=key))
        elif kind == "delete":
            operation = await self.call("delete", rpc_pb2.DeleteRangeRequest(key=key))
        else:
            known = [known.value for known in self.observed.accesses.get(key, [])[-4:] if known.value is not None]
            access.expected = rng.choice(known) if known else b"none"
            matches = rpc_pb2.Compare(
                key=key, target=rpc_pb2.Compare.VALUE, value=access.expected, result=rpc_pb2.Compare.EQUAL
            )
            put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
            operation = await self.call("txn", rpc_pb2.TxnRequest(compare=[matches], success=[put]))
        if self.refused(operation):
            return
        self.observed.accesses.setdefault(key, []).append(access)
        if operation.ok:
            access.answer(operation.returned, operation.response)

    def _compare(self) -> rpc_pb2.Compare:
        rng = self.rng
        compare = rpc_pb2.Compare(key=self.key(), result=rng.choice((0, 1, 2, 3)))  # type: ignore[arg-type]
        which = rng.randrange(4)
        if which == 0:
            compare.target, compare.version = rpc_pb2.Compare.VERSION, rng.randrange(4)
        elif which == 1:
            compare.target = rpc_pb2.Compare.MOD
            compare.mod_revision = max(0, self.observed.revision - rng.randrange(10))
        elif which == 2:
            compare.target = rpc_pb2.Compare.CREATE
            compare.create_revision = rng.choice((0, max(0, self.observed.revision - rng.randrange(50))))
        else:
            compare.target, compare.value = rpc_pb2.Compare.VALUE, b"%d" % rng.randrange(10)
        return compare
