"""Sends the transactions of a revert, and reports how many keys were written if it cannot finish."""

import sys
from collections.abc import Sequence

from raftctl.client_errors import failure
from raftctl.failure import Failure
from raftctl.printers.values import name
from raftctl.revert.plan import Change, check, transaction
from raftkv import errors
from raftkv.client import Client, ClientError, NotConnected, Refused
from raftkv.client.rpcs import TXN
from raftkv.pb.rpc_pb2 import TxnRequest
from raftkv.system.progress_bars import progress_bars
from raftkv.tools.doctor.wording import plural


class _Conflict(Exception):
    """Keys have changed since the plan was made. The arguments describe them."""


def write(client: Client, batches: Sequence[Sequence[Change]], *, repeat: str) -> int:
    """Write each batch in one transaction, and return the last revision. `repeat` says how to repeat the command.

    Raises:
        Failure: a key has changed since the plan was made, or a transaction failed. No later one was sent.
    """
    total, done, revision = sum(map(len, batches)), 0, 0
    pending: Sequence[Change] = ()

    def state(*, unknown: bool = False) -> str:
        doubt = f"; the outcome for the next {len(pending):,} is unknown" if unknown and pending else ""
        return f"{done:,} of {plural(total, 'key')} reverted{doubt}"

    try:
        with progress_bars(transient=True) as bars:
            # Check the later batches before writing the first. The confirmation prompt may have been open for minutes,
            # and a key that changed meanwhile should not leave the revert half done.
            for number, batch in enumerate(batches[1:], 1):
                bars.show("comparing", number, len(batches))
                _send(client, check(batch), batch)
            show = bars.counter("writing")
            for batch in batches:
                show(done, total)
                pending = batch
                revision = _send(client, transaction(batch), batch)
                done, pending = done + len(batch), ()
    except _Conflict as conflict:
        message = f"{plural(len(conflict.args), 'key')} changed after the diff, and no such change was overwritten"
        raise Failure(f"{message}. {state()}: {repeat} to see a new diff", notes=conflict.args) from None
    except ClientError as error:
        plain = failure(error)
        # etcd can apply a write and still report NOSPACE.
        unknown = not isinstance(error, Refused | NotConnected) or isinstance(error, errors.NoSpace)
        message = f"{plain}. {state(unknown=unknown)}: {repeat} {_remedy(error, pending)}"
        raise Failure(message, plain.status, notes=plain.notes) from error
    except KeyboardInterrupt:
        print(f"Interrupted. {state(unknown=True)}: {repeat} to continue", file=sys.stderr)
        raise
    return revision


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
