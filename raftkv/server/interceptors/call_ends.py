"""Observes each call of a client as it ends: samples it for `Members.Top`, and logs it if it was slow.

A stream may never end, so its requests and responses are sampled as they pass.

Samples and lines contain keys and sizes, but never values, because they may be secret, nor any part of an Auth request.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.load.policy import Priority
from raftkv.pb.rpc_pb2 import WatchRequest
from raftkv.protocol.status import GO_NAMES, Code, StatusError
from raftkv.server.interceptors import request_keys
from raftkv.server.interceptors.drain import Drained
from raftkv.server.interceptors.samples import Sampler, Samples
from raftkv.server.rpcs import RPCS
from raftkv.store.mvcc.txn import SUCCEEDED
from raftkv.system.histogram import Histogram
from raftkv.system.log_limit import LogLimit
from raftkv.transport.grpc.call import UnaryResult
from raftkv.transport.grpc.cancellation import RESOLUTION_SECONDS, deadline_exceeded
from raftkv.transport.grpc.method import Context, Kind, Method

logger = logging.getLogger(__name__)

_EXPECTED: Final = (Code.CANCELED, Code.NOT_FOUND, Code.FAILED_PRECONDITION)
"""The codes of normal work, such as the revocation of a lease that has expired."""
SEPARATOR: Final = b"\xff"
"""Separates the host, the user and the key in a label. UTF-8 never contains it."""
_MAX_NAME_BYTES: Final = 56


def is_failure(error: StatusError, waits_for_others: bool) -> bool:
    """Return whether an error is unexpected. Compacted revisions, drained attempts and lock timeouts are expected."""
    if error.code is Code.DEADLINE_EXCEEDED:
        return not waits_for_others
    return error.code not in _EXPECTED and error.message != errors.Compacted.TEXT and not isinstance(error, Drained)


def _host(context: Context) -> str:
    client = context.request.connection.client
    return client[0] if client else context.identity


def client_label(context: Context) -> bytes:
    """Return the beginning of a label: the host and the user of a call, cut to a bounded length."""
    names = (_host(context), "" if context.caller is None else context.caller.user)
    return b"".join([name[:_MAX_NAME_BYTES].encode(errors="replace")[:_MAX_NAME_BYTES] + SEPARATOR for name in names])


def observe_unknown(samples: Samples, context: Context) -> None:
    """Count the call of an unknown method as a call and as a failure."""
    now = samples.clock()
    for sampler in (samples.calls, samples.failures):
        if sampler.is_due(now, 1):
            sampler.add(now, 1, client_label(context) + b"(unknown method)")


class CallObserver:
    """Observes the calls of one method."""

    def __init__(
        self,
        path: str,
        method: Method,
        samples: Samples,
        slow_seconds: float,
        last_fsync: Callable[[], float],
        *,
        log_limit: LogLimit,
        on_error: Callable[[Context, StatusError], None],
    ) -> None:
        """Prepare `ended` for `Method.on_end`, `sent` for `Method.on_sent` and `requested` for `observe_requests`.

        Args:
            path, method: the method. The durations of its calls are measured if it has a histogram for them.
            samples: receives the calls, and has the clock.
            slow_seconds: the duration above which a call is logged.
            last_fsync: returns the duration of the latest write of the log (seconds).
            log_limit: the rate limit that all methods share.
            on_error: receives each call that ends with an error, unless its client has left.
        """
        self._name = name = path.rpartition("/")[2]
        traits = RPCS[path]
        self._durations: Histogram | None = method.calls.durations
        self._is_observed = method.kind is not Kind.BIDI and traits.audited
        self._has_plain_response = method.kind is Kind.UNARY and name != "Txn"
        """Whether `ended` counts the response itself. Streams use `sent`, and transactions `_count_txn`."""
        self._no_key = f"({name})".encode()
        self._key_fields = traits.key
        self._is_long = traits.long
        self._waits_for_others = traits.priority is Priority.LOCK
        self._samples = samples
        self._slow_seconds = slow_seconds
        self._last_fsync = last_fsync
        self._log_limit = log_limit
        self._on_error = on_error

    def ended(self, context: Context, result: UnaryResult, size: int) -> None:
        """Observe a call whose responses have `size` bytes. Most gets only advance two countdowns."""
        samples = self._samples
        now = samples.clock()
        took = now - context.phases.arrived
        if self._durations is not None:
            self._durations.observe(took)
        error = result if isinstance(result, StatusError) else None
        if error is not None:
            self._on_error(context, error)
        # `_count` is inlined here, because every get passes here.
        if samples.calls.is_due(now, 1):
            self._add(samples.calls, now, 1, context)
        if self._has_plain_response and samples.read_bytes.is_due(now, size):
            self._add(samples.read_bytes, now, size, context)
        if not self._is_observed:
            return
        if result is None or error is not None:
            self._failed(context, error or _cancellation(context, now), now, size)
            return
        if self._name == "Txn":
            self._count_txn(context, result, now, size)
        elif self._name == "LeaseGrant" and samples.grants.is_due(now, 1):
            samples.grants.add(now, 1, client_label(context))
        elif context.writes and self._key_fields:
            self._count(samples.writes, now, 1, context)
            self._count(samples.written_bytes, now, len(context.message), context)
        if took > self._slow_seconds and not self._is_long:
            self._log("a request took too long", context, Code.OK, now, size)

    def sent(self, context: Context, size: int, key: bytes) -> None:
        """Observe `size` bytes of a stream's responses. `key` is empty unless they are the events of a watcher."""
        self._count(self._samples.read_bytes, self._samples.clock(), size, context, key)

    def requested(self, context: Context, request: object, code: Code) -> None:
        """Observe a request on a stream. If it was refused, the status of the stream is not counted again."""
        samples, now = self._samples, self._samples.clock()
        key = request.create_request.key if isinstance(request, WatchRequest) else b""
        self._count(samples.calls, now, 1, context, key)
        # OUT_OF_RANGE is a compacted revision.
        if code not in (Code.OK, Code.OUT_OF_RANGE) and code not in _EXPECTED:
            self._count(samples.failures, now, 1, context, key)

    def _failed(self, context: Context, error: StatusError, now: float, size: int) -> None:
        failed = is_failure(error, self._waits_for_others)
        if failed:
            self._count(self._samples.failures, now, 1, context)
        if failed and (error.code is Code.DEADLINE_EXCEEDED or error.message.startswith(errors.Timeout.TEXT)):
            self._log("a request timed out", context, error.code, now, size)
        elif now - context.phases.arrived > self._slow_seconds and not (self._is_long or isinstance(error, Drained)):
            self._log("a request took too long", context, error.code, now, size)

    def _count(self, sampler: Sampler, now: float, amount: int, context: Context, key: bytes = b"") -> None:
        if sampler.is_due(now, amount):
            self._add(sampler, now, amount, context, key)

    def _add(self, sampler: Sampler, now: float, amount: int, context: Context, key: bytes = b"") -> None:
        key = key[: request_keys.MAX_KEY_BYTES] or self._first_key(context) or self._no_key
        sampler.add(now, amount, client_label(context) + key)

    def _first_key(self, context: Context) -> bytes:
        if self._name == "Txn":
            return request_keys.first_key(memoryview(context.message))
        return request_keys.key_at(memoryview(context.message), self._key_fields)

    def _count_txn(self, context: Context, response: object, now: float, size: int) -> None:
        samples, branch, writes = self._samples, request_keys.SUCCESS, context.writes
        # The response to a write is a list, in which `succeeded` directly follows the header.
        if writes and isinstance(response, list) and not (len(response) > 1 and response[1].startswith(SUCCEEDED)):
            branch = request_keys.FAILURE
            writes = bool(request_keys.operations(memoryview(context.message), branch, only_writes=True))
        if writes:
            self._count_branch(samples.writes, now, 1, context, branch)
        # The request enters the log whichever branch runs.
        if context.writes:
            self._count_branch(samples.written_bytes, now, len(context.message), context, branch)
        self._count_branch(samples.read_bytes, now, size, context, branch)

    def _count_branch(self, sampler: Sampler, now: float, amount: int, context: Context, branch: int) -> None:
        """Count a transaction under a random key of the branch that has run, which gives each key its share."""
        if not sampler.is_due(now, amount):
            return
        samples, txn = self._samples, memoryview(context.message)
        only_writes = sampler is not samples.read_bytes
        if found := request_keys.operations(txn, branch, only_writes=only_writes):
            sizes = [len(request) + 1 for _, request in found] if sampler is samples.written_bytes else None
            kind, request = samples.rng.choices(found, sizes)[0]
            sampler.add(now, amount, client_label(context) + request_keys.operation_key(kind, request))
        elif sampler is samples.writes and not request_keys.is_too_long(txn):
            # Without any write in its branch, it was no write after all.
            sampler.add(now, amount, b"")
        else:
            sampler.add(now, amount, client_label(context) + request_keys.first_key(txn))

    def _log(self, text: str, context: Context, code: Code, now: float, size: int) -> None:
        # Under overload every call is slow, so a suppressed line must cost little.
        fields = partial(self._fields, context, code, now, size)
        self._log_limit.log(logger, text, remote=context.peer, fields=fields)

    def _fields(self, context: Context, code: Code, now: float, size: int) -> dict[str, str | int]:
        phases = context.phases
        fields: dict[str, str | int] = {
            "user": "" if context.caller is None else context.caller.user[:_MAX_NAME_BYTES],
            "method": self._name,
            "key": self._first_key(context).decode(errors="backslashreplace"),
            "request-bytes": len(context.message),
            "response-bytes": size,
            "status": GO_NAMES[code],
            "took": _ms(now - phases.arrived),
            "expected-duration": _ms(self._slow_seconds),
        }
        if context.writes or phases.submitted:
            fields["queue"] = _ms((phases.submitted or now) - phases.arrived)
            if phases.submitted:
                fields["commit"] = _ms((phases.applying or now) - phases.submitted)
            if phases.applying:
                fields["apply"] = _ms(now - phases.applying)
            fields["last-fsync"] = _ms(self._last_fsync())
        return fields


def _cancellation(context: Context, now: float) -> StatusError:
    """Return the status of a call that its client has left."""
    # A client cancels at its own deadline, which is a little earlier: gRPC rounds the timeout up by as much as 1%.
    slack = RESOLUTION_SECONDS + 0.02 * (now - context.phases.arrived)
    return (
        deadline_exceeded() if context.deadline is not None and now + slack >= context.deadline else errors.Canceled()
    )


def _ms(seconds: float) -> str:
    # uvloop's time lags behind the clock, so a short phase can appear to be negative.
    return f"{max(seconds, 0.0) * 1000:.1f}ms"
