"""Sends the transactions of a revert or an import, and reports how many keys were written if it cannot finish."""

import contextlib
import sys
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from raftctl.client_errors import failure
from raftctl.failure import Failure
from raftctl.golang import name
from raftctl.revert.transactions import Transactions
from raftkv import errors
from raftkv.admin.wording import plural
from raftkv.client import Client, ClientError, NotConnected, Refused
from raftkv.client.rpcs import TXN
from raftkv.pb.rpc_pb2 import Compare, TxnRequest
from raftkv.system.progress_bars import progress_bars


class _Conflict(Exception):
    """Keys have changed since the plan was made. The arguments describe them."""


class Writer:
    """Sends transactions, unless one of their keys has changed since the plan was made.

    Args:
        transactions: the writes.
        verb: what has happened to a written key, such as "reverted".
        plan: what the user knows the plan as, such as "diff".
        repeat: how to repeat the command.
    """

    def __init__(self, client: Client, transactions: Transactions, *, verb: str, plan: str, repeat: str) -> None:
        self._client = client
        self._transactions = transactions
        self._verb, self._plan, self._repeat = verb, plan, repeat
        self._pending: Sequence[Compare] = ()
        """The keys of the transaction in flight."""
        self._is_trial = False
        self.written = 0
        """Number of keys written."""
        self.revision = 0
        """Revision of the last transaction."""

    def write_all(self, *, planned_at: int | None, write: Callable[[TxnRequest], None] | None = None) -> None:
        """Send all transactions. After an error or an interruption, say how many keys were written.

        Args:
            planned_at: the revision that the plan has read. If the cluster has moved on, all keys are checked before
                the first write. A diff or a question can take minutes, and a key that changed meanwhile should not
                leave the work half done. None: only each transaction checks its own keys.
            write: adapts a transaction, and passes it to `Writer.write`; None: it needs no changes.

        Raises:
            Failure: a key has changed since the plan was made, or a request failed.
        """
        total = self._transactions.keys
        with self._reporting(), progress_bars(transient=True) as bars:
            if (oversized := self._transactions.oversized()) is not None:
                self._try_size(oversized)
            compared = 0
            for request in () if planned_at is None else islice(self._transactions, 1, None):
                bars.show("comparing", compared, total)
                request.ClearField("success")
                if _send(self._client, request) == planned_at:
                    break
                compared += len(request.compare)
            show = bars.counter("writing")
            for request in self._transactions:
                (write or self.write)(request)
                show(self.written, total)

    def write(self, request: TxnRequest) -> None:
        """Send one transaction, during `write_all`.

        Raises:
            ClientError: it failed.
        """
        self._pending = request.compare
        try:
            self.revision = _send(self._client, request)
        except errors.LeaseNotFound:
            self._pending = ()
            raise
        self.written, self._pending = self.written + len(request.compare), ()

    def _try_size(self, request: TxnRequest) -> None:
        """Send a write under a condition that never holds. Only the members know whether it is too large."""
        request.compare[0].result, request.compare[0].mod_revision = Compare.LESS, 0
        request.ClearField("failure")
        self._pending, self._is_trial = request.compare, True
        self._client.call(TXN, request)
        self._pending, self._is_trial = (), False

    @contextlib.contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except _Conflict as conflict:
            keys = plural(len(conflict.args), "key")
            message = f"{keys} changed after the {self._plan}, and no such change was overwritten"
            remedy = f"{self._repeat} to see a new {self._plan}"
            raise Failure(f"{message}. {self._state()}: {remedy}", notes=conflict.args) from None
        except ClientError as error:
            plain = failure(error)
            # etcd can apply a write and still report NOSPACE.
            unknown = not isinstance(error, Refused | NotConnected) or isinstance(error, errors.NoSpace)
            message = f"{plain}. {self._state(unknown=unknown)}: {self._repeat} {_remedy(error, self._pending)}"
            raise Failure(message, plain.status, notes=plain.notes) from error
        except KeyboardInterrupt:
            print(f"Interrupted. {self._state(unknown=True)}: {self._repeat} to continue", file=sys.stderr)
            raise

    def _state(self, *, unknown: bool = False) -> str:
        unknown = unknown and not self._is_trial
        doubt = f"; the outcome for the next {len(self._pending):,} is unknown" if unknown and self._pending else ""
        return f"{self.written:,} of {plural(self._transactions.keys, 'key')} {self._verb}{doubt}"


def _send(client: Client, request: TxnRequest) -> int:
    response = client.call(TXN, request)
    if response.succeeded:
        return response.header.revision
    changed = []
    for compare, result in zip(request.compare, response.responses, strict=True):
        revision = max((kv.mod_revision for kv in result.response_range.kvs), default=0)
        if revision != compare.mod_revision:
            changed.append(f"{name(compare.key)} was {f'written at revision {revision}' if revision else 'deleted'}")
    raise _Conflict(*changed)


def _remedy(error: ClientError, batch: Sequence[Compare]) -> str:
    if isinstance(error, errors.TooManyOps):
        return "with the --max-txn-ops of the members"
    # gRPC refuses a request that is far too large before the server sees it.
    if isinstance(error, errors.RequestTooLarge) or error.message.startswith("grpc: received message"):
        if len(batch) == 1:
            return f"after raising the --max-request-bytes of the members, which is too low for {name(batch[0].key)}"
        return "with a --max-txn-bytes below the --max-request-bytes of the members"
    return "to continue"
