"""The store: etcd's KV operations on the keyspace.

Writes are called in log order, one at a time, and depend only on the state and the request. Every error of a request is
raised before anything changes, so all members agree. Responses are encoded, without their header.

Operations are cooperative tasks (`raftkv.load.tasks`), because they may be large or wait for the disk. The store
may change between two steps of a read, but the read sees the state at its first step. Any operation may raise
`StoreDamaged`.
"""

from collections.abc import Callable, Collection
from functools import partial

from raftkv.load.tasks import Task, finish, in_order
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.store.mvcc import responses
from raftkv.store.mvcc.keyspace import Keyspace
from raftkv.store.mvcc.ranges import COUNT_OF_ONE, read_range
from raftkv.store.mvcc.txn import PUT, RANGE, SUCCEEDED, TxnExecutor, op_head
from raftkv.store.mvcc.validate import CompareAndPut, as_compare_and_put, is_plain_get
from raftkv.store.mvcc.view import ReadView
from raftkv.store.mvcc.writer import DELETE_COST, Writer

type Body = bytes | Callable[[ChunkedMessage], Task[None]]
"""The body of the response to a write, or a function whose task reads the body and appends it to a message.

The task's first step must run before anything else happens to the store. Later writes need not wait for its remaining
steps. Members that do not answer the client never run the task.
"""


class Store(Keyspace):
    """The keyspace of one member and its operations."""

    # Reads

    def read_range(self, request: rpc_pb2.RangeRequest, response: ChunkedMessage) -> Task[None]:
        """Append the body of the RangeResponse to `response`.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted.
            StoreReplacedError: a snapshot has replaced the store during the read.
        """
        self.counts.ranges += 1
        view = ReadView(self)
        try:
            yield from read_range(view, request, view.now, response)
        finally:
            view.close()

    def cached_get(self, key: bytes) -> list[bytes] | None:
        """Return the body of the RangeResponse for the current version of a key; None if that needs the disk."""
        body: list[bytes] = []
        if number := self.newest(key):
            segment, row = self.history.find(number)
            encoded_kv = segment.cached(row)
            if encoded_kv is None:
                return None
            body = [encoded_kv, COUNT_OF_ONE]
        self.counts.ranges += 1
        return body

    # Writes

    def write_put(self, request: rpc_pb2.PutRequest) -> Task[Body]:
        """Put one key.

        Raises:
            LeaseNotFound, KeyNotFound: nothing has changed.
        """
        writer = Writer(self)
        self.check_put(request)
        value = yield from writer.value_for(request)
        number = self.position
        writer.put(request, value)
        writer.commit()
        return partial(self._put_response, request, number) if request.prev_kv else b""

    def _put_response(self, request: rpc_pb2.PutRequest, number: int, response: ChunkedMessage) -> Task[None]:
        view = ReadView(self)
        try:
            yield from responses.append_put(view, request, number, response)
        finally:
            view.close()

    def write_delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> Task[Body]:
        """Delete an interval."""
        writer, first = Writer(self), self.position
        yield from writer.delete_range(request)
        writer.commit()
        if request.prev_kv:
            return partial(self._deletion_response, request, first)
        return responses.deleted_field(self.position - first)

    def _deletion_response(
        self, request: rpc_pb2.DeleteRangeRequest, first: int, response: ChunkedMessage
    ) -> Task[None]:
        view = ReadView(self)
        try:
            yield from responses.append_deletion(view, request, first, view.now, response)
        finally:
            view.close()

    def delete_attached(self, keys: Collection[bytes]) -> Task[None]:
        """Delete the keys of a lease that ends, in key order and at one revision. The last step commits it."""
        writer = Writer(self)
        for some, cost in in_order(keys, self.batch_keys):
            if some:
                writer.delete_attached(some)
            yield cost + 2 * DELETE_COST * len(some)
        writer.commit()

    def compare_and_put(self, request: CompareAndPut) -> bytes | None:
        """Run a `CompareAndPut` in one step, and return the body of its response; None if it needs `write_txn`.

        Raises:
            LeaseNotFound, KeyNotFound: nothing has changed.
        """
        head, mod_revision = self.index.get(request.key), 0
        if head > 0:
            segment, row = self.history.find(head)
            mod_revision = segment.mod_revision[row]
        if request.mod_revision != mod_revision:
            return self._conflict(request.txn)
        put = request.put
        if put.prev_kv or put.ignore_value:
            return None
        self.counts.ranges += 1
        writer = Writer(self)
        self.check_put(put)
        writer.put(put, put.value)
        writer.commit()
        return SUCCEEDED + op_head(PUT, self.revision, 0)

    def _conflict(self, request: rpc_pb2.TxnRequest) -> bytes | None:
        """Run the failure branch of a `CompareAndPut`, and return the response body; None if it needs `write_txn`.

        Only a single get that needs no disk access is handled here. Kubernetes reads the key this way after a conflict.
        """
        failure = request.failure
        if len(failure) != 1 or not (get := failure[0].request_range).key or not is_plain_get(get):
            return None
        chunks = self.cached_get(get.key)
        if chunks is None:
            return None
        self.counts.ranges += 1
        body = b"".join(chunks)
        return op_head(RANGE, self.revision, len(body)) + body

    def write_txn(self, request: rpc_pb2.TxnRequest) -> Task[Body]:
        """Run a transaction.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: in the branch that would run; nothing has changed.
        """
        txn = TxnExecutor(self)
        yield from txn.write(request)
        return txn.respond

    # Blocking operations, for programs without an event loop. They return the body of the response.

    def range(self, request: rpc_pb2.RangeRequest) -> list[bytes]:
        """Run `read_range` to its end, and return the body of the response in chunks."""
        response = ChunkedMessage()
        finish(self.read_range(request, response))
        return list(response)

    def txn(self, request: rpc_pb2.TxnRequest) -> bytes:
        """Run a transaction to its end, with `compare_and_put` if possible, and return the body of the response."""
        simple = as_compare_and_put(request)
        body = None if simple is None else self.compare_and_put(simple)
        return finish_write(self.write_txn(request)) if body is None else body


def finish_write(write: Task[Body]) -> bytes:
    """Run a write to its end now, and return the body of its response. It blocks."""
    body = finish(write)
    if isinstance(body, bytes):
        return body
    response = ChunkedMessage()
    finish(body(response))
    return b"".join(response)
