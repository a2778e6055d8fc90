"""The audit log lines written for calls, whatever their outcome."""

import asyncio
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.interceptors import audit
from raftkv.server.interceptors.audit import AUDIT_LOG_FAILING, with_audit
from raftkv.server.interceptors.audit_log import AuditLog
from raftkv.server.interceptors.drain import ClientDrain
from raftkv.transport.grpc import Context, Method
from tests.support.serving import call_context

PUT, WATCH, RANGES = "/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch", "/etcdserverpb.KV/RangeStream"


class Log:
    """An audit log in memory, which can refuse calls."""

    def __init__(self) -> None:
        self.writable = True
        self.lines: list[dict[str, Any]] = []

    def admits(self) -> bool:
        return self.writable

    def add(self, record: dict[str, Any]) -> None:
        self.lines.append(record)

    def fields(self, *fields: str) -> list[tuple[Any, ...]]:
        return [tuple(line.get(field) for field in fields) for line in self.lines]


class Call:
    """Handlers that count how often they were started and closed."""

    def __init__(self, problem: BaseException | None = None) -> None:
        self.problem = problem
        self.started = 0
        self.closed = 0

    async def unary(self, request: bytes, context: Context) -> bytes:
        self.started += 1
        if self.problem is not None:
            raise self.problem
        return b""

    async def stream(self, request: Any, context: Context) -> AsyncIterator[bytes]:
        self.started += 1
        try:
            yield b"1"
            if self.problem is not None:
                raise self.problem
            yield b"2"
        finally:
            self.closed += 1


def context(deadline: float | None = None) -> Context:
    return call_context(client=("10.0.0.1", 5), deadline=deadline)


def wrapped(path: str, method: Method, log: Log) -> Callable[..., Any]:
    state = SimpleNamespace(store=SimpleNamespace(revision=7), auth=SimpleNamespace(enabled=False))
    replica = cast(ReplicaApi, SimpleNamespace(state=state))
    return with_audit(cast(AuditLog, log), path, method, replica, ClientDrain()).handler


@pytest.mark.parametrize(
    ("problem", "late", "code"),
    [
        (None, False, "OK"),
        (StatusError(Code.PERMISSION_DENIED, "no"), False, "PermissionDenied"),
        (RuntimeError("a bug"), False, "Internal"),
        (asyncio.CancelledError(), False, "Canceled"),
        (asyncio.CancelledError(), True, "DeadlineExceeded"),
    ],
)
@pytest.mark.parametrize("kind", ["unary", "server stream", "bidi"])
async def test_the_status_of_every_call_is_recorded(
    kind: str, problem: BaseException | None, late: bool, code: str
) -> None:
    log, call = Log(), Call(problem)
    now = asyncio.get_running_loop().time()
    call_context = context(now - 1 if late else now + 1000)
    try:
        if kind == "unary":
            await wrapped(PUT, Method.unary(call.unary), log)(b"", call_context)
        else:
            make, path = (Method.bidi, WATCH) if kind == "bidi" else (Method.server_stream, RANGES)
            assert [one async for one in wrapped(path, make(call.stream), log)(b"", call_context)] == [b"1", b"2"]
    except BaseException as error:
        assert error is problem
    else:
        assert problem is None
    if kind == "unary":
        assert log.fields("code") == [(code,)]
    else:
        assert log.fields("stage", "code") == [("begin", None), ("end", code)]
        assert call.closed == 1


async def test_a_cancelled_stream_gets_a_final_line() -> None:
    log, call = Log(), Call()
    answers = wrapped(RANGES, Method.server_stream(call.stream), log)(b"", context())
    assert await anext(answers) == b"1"
    with pytest.raises(asyncio.CancelledError):
        await answers.athrow(asyncio.CancelledError())
    assert call.closed == 1, "the handler is closed immediately, not when it is garbage-collected"
    assert log.fields("stage", "code") == [("begin", None), ("end", "Canceled")]


def test_unsupported_kinds_of_methods_are_refused_at_start() -> None:
    with pytest.raises(RuntimeError, match=r"no interceptor for Call\.unary, a client stream method"):
        wrapped(PUT, Method.client_stream(Call().unary), Log())


@pytest.mark.parametrize("kind", ["unary", "server stream", "bidi"])
async def test_calls_are_refused_while_the_audit_log_fails(kind: str) -> None:
    log, call = Log(), Call()
    log.writable = False
    if kind == "unary":
        started = wrapped(PUT, Method.unary(call.unary), log)(b"", context())
    else:
        make, path = (Method.bidi, WATCH) if kind == "bidi" else (Method.server_stream, RANGES)
        started = anext(wrapped(path, make(call.stream), log)(b"", context()))
    with pytest.raises(StatusError) as refused:
        await started
    assert refused.value is AUDIT_LOG_FAILING
    assert call.started == 0
    assert not log.lines


def request_callback(log: Log) -> Callable[[Any, Code], None]:
    """Return a callback that passes each request to a stream of its kind."""
    contexts = {pb.WatchRequest: context(), pb.LeaseKeepAliveRequest: context()}
    for path, each_context in zip((WATCH, "/etcdserverpb.Lease/LeaseKeepAlive"), contexts.values(), strict=True):
        wrapped(path, Method.bidi(Call().stream), log)(b"", each_context)
    return lambda request, code: contexts[type(request)].report_request(request, code)


def test_watchers_and_first_renewals_are_refused_while_the_audit_log_fails() -> None:
    log = Log()
    note = request_callback(log)
    renewal, watcher = pb.LeaseKeepAliveRequest(ID=5), pb.WatchRequest(create_request={"key": b"k"})
    note(renewal, Code.OK)
    log.writable = False
    note(renewal, Code.OK)
    for message in (pb.LeaseKeepAliveRequest(ID=6), watcher):
        with pytest.raises(StatusError) as refused:
            note(message, Code.OK)
        assert refused.value is AUDIT_LOG_FAILING
    note(watcher, Code.PERMISSION_DENIED)
    log.writable = True
    note(pb.LeaseKeepAliveRequest(ID=6), Code.OK)
    assert [(line["request"], line["code"], line["revision"]) for line in log.lines] == [
        ({"ID": 5}, "OK", 7),
        ({"create_request": {"key": "k"}}, "PermissionDenied", 7),
        ({"ID": 6}, "OK", 7),
    ], "the renewal that was refused is recorded when it succeeds"


def test_a_limited_number_of_leases_is_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "_MAX_REMEMBERED_LEASES", 3)
    log = Log()
    note = request_callback(log)
    for _ in range(2):
        for lease in range(1, 6):
            note(pb.LeaseKeepAliveRequest(ID=lease), Code.OK)
    assert [line["request"]["ID"] for line in log.lines] == [1, 2, 3, 4, 5, 4, 5]
