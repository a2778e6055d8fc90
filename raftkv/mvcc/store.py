"""The store: etcd's KV operations on the keyspace.

Writes are called in log order and depend only on the state and the request. Every error is raised before anything
changes, so all members agree. Responses are encoded, without their header.

Reads of more than one key take steps (`raftkv.steps`). The store may change between two steps, but a read shows it as
it was at its first one.
"""

from collections.abc import Sequence

from raftkv.chunked import ChunkedMessage
from raftkv.mvcc import encoding as enc
from raftkv.mvcc.keyspace import Keyspace
from raftkv.mvcc.ranges import COUNT_OF_ONE, read_range
from raftkv.mvcc.txn import PUT, RANGE, SUCCEEDED, Txn, op_head
from raftkv.mvcc.validate import CompareAndPut, as_compare_and_put, is_plain_get
from raftkv.mvcc.view import ReadView
from raftkv.mvcc.writer import Writer
from raftkv.pb import rpc_pb2
from raftkv.steps import Steps, finish


class Store(Keyspace):
    """The keyspace of one member and its operations."""

    def read_range(self, request: rpc_pb2.RangeRequest, response: ChunkedMessage) -> Steps[None]:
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

    def range(self, request: rpc_pb2.RangeRequest) -> list[bytes]:
        """Return the body of the RangeResponse, in pieces, without pausing.

        Raises:
            FutureRev: the revision is in the future.
            Compacted: the revision has been compacted.
        """
        if is_plain_get(request):
            self.counts.ranges += 1
            encoded_kv = self.newest(request.key)
            return [] if encoded_kv is None else [encoded_kv, COUNT_OF_ONE]
        response = ChunkedMessage()
        finish(self.read_range(request, response))
        return list(response)

    def put(self, request: rpc_pb2.PutRequest) -> bytes:
        """Put one key and return the body of the PutResponse.

        Raises:
            LeaseNotFound, KeyNotFound: nothing has changed.
        """
        writer = Writer(self)
        self.check_put(request)
        body = writer.put(request)
        writer.commit()
        return body

    def delete_range(self, request: rpc_pb2.DeleteRangeRequest) -> bytes:
        """Delete an interval and return the body of the DeleteRangeResponse."""
        writer = Writer(self)
        body = writer.delete_range(request)
        writer.commit()
        return body

    def delete_keys(self, keys: Sequence[bytes]) -> None:
        """Delete live keys, in this order and at one revision. Without keys, the revision stays the same."""
        writer = Writer(self)
        self.counts.delete_ranges += len(keys)
        writer.delete(keys)
        writer.commit()

    def txn(self, request: rpc_pb2.TxnRequest | CompareAndPut) -> bytes:
        """Run a transaction without pausing, and return the body of the TxnResponse.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: in the branch that would run; nothing has changed.
        """
        started = self.start_txn(request)
        if isinstance(started, bytes):
            return started
        response = ChunkedMessage()
        finish(started.commit(response))
        return b"".join(response)

    def start_txn(self, request: rpc_pb2.TxnRequest | CompareAndPut) -> bytes | Txn:
        """Return a prepared transaction, which the caller commits, or the response of a `CompareAndPut` that has run
        already.

        Raises:
            LeaseNotFound, KeyNotFound, Compacted, FutureRev: as in `txn`.
        """
        if not isinstance(request, CompareAndPut):
            simple = as_compare_and_put(request)
            return self._prepared(request) if simple is None else self.start_txn(simple)
        current = self._newest.get(request.key)
        if request.mod_revision != (0 if current is None else enc.kv_mod_revision(current)):
            return self._conflict(request.txn)
        self.counts.ranges += 1
        body = self.put(request.put)
        return SUCCEEDED + op_head(PUT, self.revision, len(body)) + body

    def _conflict(self, request: rpc_pb2.TxnRequest) -> bytes | Txn:
        """Start a `CompareAndPut` whose compare fails. Kubernetes then reads the key."""
        failure = request.failure
        if len(failure) != 1 or not (get := failure[0].request_range).key or not is_plain_get(get):
            return self._prepared(request)
        self.counts.ranges += 1
        body = b"".join(self.range(get))
        return op_head(RANGE, self.revision, len(body)) + body

    def _prepared(self, request: rpc_pb2.TxnRequest) -> Txn:
        txn = Txn(self)
        finish(txn.prepare(request))
        return txn
