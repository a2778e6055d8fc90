"""Checks every response against the committed log, by the revision that it names.

A response must equal the one of the model at that revision, a refused operation must have no effect, and an operation
must be in the log at most once. Revisions must agree with real time: an operation never has a lower revision than one
that was answered before it began (strict serializability). No response may contain uncommitted data.

The log gives the order, so no search for a linearization is needed. The check is exact for all keys and transactions.
"""

from collections.abc import Sequence
from typing import Any

from raftkv import errors
from raftkv.pb import rpc_pb2, v3lock_pb2
from raftkv.protocol.status import Code
from raftkv.testing.checkers.history import ClientOperation, History, one_line
from raftkv.testing.checkers.model import Model, ProposalOutcome
from raftkv.testing.checkers.violation import Violation

LOGGED = frozenset({"put", "delete", "txn", "compact", "grant", "revoke"})
"""Operations that are replicated through the log."""
_ORDERED = LOGGED | {"range", "range-stream", "read-txn"}
"""Operations that are linearizable, except for serializable ranges."""
_CHECKED = _ORDERED | {"lock"}


def check(history: History, model: Model, committed_at: Sequence[int]) -> None:
    """Check a history against the replayed log. `committed_at` contains the commit time (ns) of each entry.

    Raises:
        Violation: the history contradicts the log.
    """
    if model.repeated:
        raise Violation(f"I21 at most once: operation {model.repeated[0]} is in the log twice")
    for op in history.operations:
        if op.kind in _CHECKED and op.error is not None:
            _check_error(op, model.outcomes.get(op.number))
        elif op.kind in _CHECKED and op.ok:
            _check_response(op, model, committed_at)
    _check_order(history, model)
    _check_old_reads(history, model, committed_at)
    _check_first_answers(history, model)


def _check_error(op: ClientOperation, outcome: ProposalOutcome | None) -> None:
    assert op.error is not None
    if op.error.code is Code.INTERNAL:
        raise Violation(f"{_named(op)} failed with an internal error: {op.error.message}")
    if not op.refused or outcome is None:
        return
    if outcome.error is None:
        raise Violation(
            f"I26: {_named(op)} was refused ({op.error.message}), but took effect at revision {outcome.revision}"
        )
    if op.error.message != outcome.error.TEXT:  # type: ignore[attr-defined]
        raise Violation(f"I11: {_named(op)} was refused with {op.error.message}, but the log says {outcome.error}")


def _check_response(op: ClientOperation, model: Model, committed_at: Sequence[int]) -> None:
    request: Any = op.request
    revision, outcome = _revision(op), model.outcomes.get(op.number)
    index = model.index_of.get(revision)
    if index is None:
        raise Violation(f"I8: {_named(op)} was answered at revision {revision}, which was never committed")
    if index and committed_at[index - 1] > op.returned:
        raise Violation(f"I8: {_named(op)} was answered at revision {revision} before it was committed")
    if op.kind == "lock":
        _check_lock(op, model)
        return
    expected: Any
    if isinstance(request, rpc_pb2.RangeRequest):
        expected = model.range_at(request, request.revision or revision)
    elif op.kind == "read-txn":
        expected = model.read_txn_at(request, revision)
    elif outcome is None:
        raise Violation(f"I7 durability: {_named(op)} was acknowledged, but is not in the log")
    elif outcome.error is not None or outcome.revision != revision:
        logged = outcome.error or outcome.revision
        raise Violation(f"I11: {_named(op)} was answered at revision {revision}, but the log says {logged}")
    else:
        expected = outcome.response
    expected.header.CopyFrom(op.response.header)
    if op.response != expected:
        raise Violation(f"I11: {_named(op)} returned {one_line(op.response)}, but the log says {one_line(expected)}")


def _check_lock(op: ClientOperation, model: Model) -> None:
    """Check that the owner of a lock had the oldest key under its name at that revision (I18)."""
    assert isinstance(op.request, v3lock_pb2.LockRequest)
    revision, name = _revision(op), op.request.name
    queue = sorted(model.kvs_at(name + b"/", name + b"0", revision), key=lambda kv: kv.create_revision)
    if not queue or queue[0].key != op.response.key:
        raise Violation(
            f"I18 lock: {_named(op)} was acquired by {op.response.key!r} at revision {revision}, but the queue is "
            f"{[(kv.key, kv.create_revision) for kv in queue]}"
        )


def _named(op: ClientOperation) -> str:
    request = one_line(op.request)
    if len(request) > 200:
        request = request[:200] + "…"
    return f"{op.kind} {op.number} of client {op.client} at member {op.member} ({request})"


def _check_order(history: History, model: Model) -> None:
    """Check the order of revisions against real time."""
    operations = [op for op in history.operations if op.ok and op.kind in _ORDERED and not _is_serializable(op)]
    answered = sorted(operations, key=lambda op: op.returned, reverse=True)
    newest = None
    for op in sorted(operations, key=lambda op: op.invoked):
        while answered and answered[-1].returned <= op.invoked:
            earlier = answered.pop()
            if newest is None or _revision(earlier) > _revision(newest):
                newest = earlier
        if newest is None:
            continue
        outcome = model.outcomes.get(op.number)
        # A write creates a new revision, which must be higher than all that were returned before it began.
        least = _revision(newest) + (outcome is not None and outcome.wrote)
        if _revision(op) < least:
            raise Violation(
                f"I11 strict serializability: {_named(op)} was answered at revision {_revision(op)}, after "
                f"{_named(newest)} had been answered at revision {_revision(newest)}"
            )


def _check_first_answers(history: History, model: Model) -> None:
    """Check that no member serves a revision that was already outdated when it started (I56)."""
    for one in history.first_answers:
        least = max(revision for revision, index in model.index_of.items() if index <= one.committed_index)
        if one.revision < least:
            raise Violation(
                f"I56: member {one.member} served a {one.kind} at revision {one.revision}, although revision {least} "
                "was committed before its start"
            )


def _revision(op: ClientOperation) -> int:
    revision: int = op.response.header.revision
    return revision


def _is_serializable(op: ClientOperation) -> bool:
    return isinstance(op.request, rpc_pb2.RangeRequest) and op.request.serializable


def _check_old_reads(history: History, model: Model, committed_at: Sequence[int]) -> None:
    """Check that reads of old revisions fail if, and only if, a compaction has removed them (I13)."""
    compactions = [(op, op.request.revision) for op in history.operations if op.kind == "compact" and op.ok]  # type: ignore[attr-defined]
    for op in history.operations:
        requested = op.request.revision if isinstance(op.request, rpc_pb2.RangeRequest) else 0
        if not requested:
            continue
        refusal = "" if op.error is None else op.error.message
        if refusal == errors.Compacted.TEXT:
            done = [revision for revision, index in model.compactions.items() if committed_at[index - 1] <= op.returned]
            if requested >= max(done, default=0):
                raise Violation(f"I13: {_named(op)} was refused as compacted, but the compactions were at {done}")
        elif _is_serializable(op):
            continue
        elif refusal == errors.FutureRev.TEXT:
            for other in history.operations:
                answered = other.ok and other.kind in _ORDERED and other.returned < op.invoked
                if answered and _revision(other) >= requested:
                    raise Violation(f"I13: {_named(op)} was refused as a future revision, after {_named(other)}")
        elif op.ok:
            for compaction, revision in compactions:
                if requested < revision and compaction.returned < op.invoked:
                    raise Violation(f"I13: {_named(op)} succeeded after a compaction at {revision}")
