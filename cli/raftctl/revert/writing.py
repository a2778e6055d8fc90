"""Sends the transactions of a revert or an import, and reports how many keys were written if it cannot finish."""

import contextlib
import sys
from collections.abc import Iterable, Iterator, Sequence

import click

from raftctl.client_errors import failure
from raftctl.failure import Failure
from raftctl.flags import POSITIVE
from raftctl.golang import name
from raftctl.kubernetes.encryption import Keyring
from raftctl.kubernetes.rules import stored_form
from raftctl.revert.plan import Change, check, transaction
from raftkv import errors
from raftkv.admin.wording import plural
from raftkv.client import Client, ClientError, NotConnected, Refused
from raftkv.client.rpcs import TXN
from raftkv.pb.rpc_pb2 import TxnRequest

MAX_TXN_OPS = 128
MAX_TXN_BYTES = 1_500_000
"""Default size limit of a transaction. Members accept 1.5 MiB by default, including a header that they add."""

max_txn_ops_option = click.option(
    "--max-txn-ops",
    type=POSITIVE,
    default=MAX_TXN_OPS,
    metavar="N",
    help=f"Maximum keys per transaction.  [default: {MAX_TXN_OPS}]",
)
max_txn_bytes_option = click.option(
    "--max-txn-bytes",
    type=POSITIVE,
    default=MAX_TXN_BYTES,
    metavar="N",
    help=f"Maximum size of a transaction with several keys.  [default: {MAX_TXN_BYTES}]",
)


def encrypted(changes: Iterable[Change], keyring: Keyring) -> Iterator[Change]:
    """Yield changes whose values have the form in which the API server would store them."""
    for change in changes:
        if change.past is not None and keyring.path:
            change.past.value = stored_form(keyring, change.key, change.past.value)
        yield change


class _Conflict(Exception):
    """Keys have changed since the plan was made. The arguments describe them."""


class Writer:
    """Writes batches of keys, each in one transaction, unless one of the keys has changed since the plan was made.

    Args:
        client: client of the cluster.
        total: number of keys in all batches.
        verb: what has happened to a written key, such as "reverted".
        plan: what the user knows the plan as, such as "diff".
        repeat: how to repeat the command.
    """

    def __init__(self, client: Client, total: int, *, verb: str, plan: str, repeat: str) -> None:
        self._client = client
        self._total = total
        self._verb, self._plan, self._repeat = verb, plan, repeat
        self._pending: Sequence[Change] = ()
        self.written = 0
        """Number of keys written."""
        self.revision = 0
        """Revision of the last transaction."""

    def compare(self, batch: Sequence[Change]) -> None:
        """Check that no key of a batch has changed, and write nothing. Call this inside `reporting`."""
        _send(self._client, check(batch), batch)

    def write(self, batch: Sequence[Change]) -> None:
        """Write a batch. Call this inside `reporting`.

        Raises:
            ClientError: the transaction failed.
        """
        self._pending = batch
        try:
            self.revision = _send(self._client, transaction(batch), batch)
        except errors.LeaseNotFound:
            self._pending = ()
            raise
        self.written, self._pending = self.written + len(batch), ()

    @contextlib.contextmanager
    def reporting(self) -> Iterator[None]:
        """Say how many keys were written, and how to continue, if the block fails or is interrupted.

        Raises:
            Failure: a key has changed since the plan was made, or a request failed.
        """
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
        doubt = f"; the outcome for the next {len(self._pending):,} is unknown" if unknown and self._pending else ""
        return f"{self.written:,} of {plural(self._total, 'key')} {self._verb}{doubt}"


def _send(client: Client, request: TxnRequest, batch: Sequence[Change]) -> int:
    response = client.call(TXN, request)
    if response.succeeded:
        return response.header.revision
    changed = []
    for change, result in zip(batch, response.responses, strict=True):
        revision = max((kv.mod_revision for kv in result.response_range.kvs), default=0)
        if revision != change.mod_revision:
            changed.append(f"{name(change.key)} was {f'written at revision {revision}' if revision else 'deleted'}")
    raise _Conflict(*changed)


def _remedy(error: ClientError, batch: Sequence[Change]) -> str:
    if isinstance(error, errors.TooManyOps):
        return "with the --max-txn-ops of the members"
    # gRPC refuses a request that is far too large before the server sees it.
    if isinstance(error, errors.RequestTooLarge) or error.message.startswith("grpc: received message"):
        if len(batch) == 1:
            return f"after raising the --max-request-bytes of the members, which is too low for {name(batch[0].key)}"
        return "with a --max-txn-bytes below the --max-request-bytes of the members"
    return "to continue"
