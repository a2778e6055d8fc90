"""The interceptor that writes API calls to the audit log, with the caller and the outcome.

A unary call gets one line when it ends. A stream gets one when it begins, one for each watcher it creates or cancels,
one for the first renewal of each lease, and one when it ends. The lines of unauthenticated callers, and of users
without any permission, are short and rationed, unless they record a change.
"""

import asyncio
from collections.abc import AsyncIterator
from itertools import islice

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from raftkv.protocol.status import GO_NAMES, Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.interceptors.access import caller
from raftkv.server.interceptors.audit_fields import Fields, all_writes, request_fields, request_type
from raftkv.server.interceptors.audit_log import AuditLog
from raftkv.server.interceptors.drain import ClientDrain
from raftkv.server.rpcs import AUTHENTICATE, GRANT, RPCS, TXN
from raftkv.store.mvcc.encoding import RESPONSE_HEADER
from raftkv.store.mvcc.txn import SUCCEEDED
from raftkv.transport.grpc import Context, Method, Requests, Response, close_stream

MAX_RATIONED_BYTES = 256
"""Size of a request above which a rationed line records only that size."""
_REFUSALS = ("PermissionDenied", "Unauthenticated", "InvalidArgument")
"""Codes of transactions that had no effect."""
_MAX_REMEMBERED_LEASES = 4096
_MAX_HEADER_BYTES = 64
"""Upper bound on the size of an encoded response header."""

AUDIT_LOG_FAILING = StatusError(Code.UNAVAILABLE, "raftkv: the audit log cannot be written, so the call was refused")


def rationed_source(replica: ReplicaApi, context: Context, logged_in: str) -> str:
    """Return whose ration a line uses; empty if it is not rationed. `logged_in` is the user of a successful login."""
    auth = replica.state.auth
    if not auth.enabled:
        return ""
    # The first line of a stream is written before its caller is authenticated.
    user = logged_in or caller(context).user or replica.authenticator.token_user(context.metadata)
    user = user or context.certificate_user
    if not auth.has_user(user):
        return "unauthenticated"
    return f"user {user}" if auth.user_permissions(user).empty else ""


def record_call(log: AuditLog, path: str, context: Context, request: bytes, outcome: Fields, *, source: str) -> None:
    """Add the line of a call, and further lines if the writes of a transaction do not fit into it.

    Args:
        path, context, request: the call's gRPC path, its caller, and its encoded request.
        outcome: the fields that follow the request.
        source: whose ration the line uses; empty: it is always written, in full.
    """
    if source and not log.take_ration(source):
        return
    call: Fields = {"method": path, "remote": context.peer}
    if user := caller(context).user:
        call["user"] = user
    if context.certificate_user:
        call["certificate"] = context.certificate_user
    kind = request_type(path)
    is_cut = source and len(request) > MAX_RATIONED_BYTES
    fields: Fields = {"omitted_bytes": len(request)} if is_cut else request_fields(kind, request)
    log.add({**call, "request": fields, **outcome} if fields else {**call, **outcome})
    if "truncated" in fields and kind is rpc_pb2.TxnRequest and outcome["code"] not in _REFUSALS:
        record_writes(log, call | outcome, request)


def record_writes(log: AuditLog, common: Fields, txn: bytes) -> None:
    """Add lines with all writes of an encoded transaction. Each begins with the fields in `common`."""
    log.add_in_thread(lambda: ({**common, "stage": "writes", "request": some} for some in all_writes(txn)), len(txn))


def with_audit(log: AuditLog, path: str, method: Method, replica: ReplicaApi, drain: ClientDrain) -> Method:
    """Return the method with an interceptor that writes its calls to the audit log, if the method is audited.

    Calls raise AUDIT_LOG_FAILING while the log accepts no lines.

    Args:
        path: the gRPC path, `/SERVICE/METHOD`.
        replica: provides the users, and the revision that is recorded for streams.
        drain: sends the clients that repeat their calls to other members instead.
    """
    if not RPCS[path].audited:
        return method
    state = replica.state

    async def refuse(request: bytes | Requests, context: Context) -> None:
        if refusal := drain.refusal(path, request, context):
            await refusal()
        raise AUDIT_LOG_FAILING

    def write(context: Context, request: bytes, **outcome: object) -> None:
        ok = outcome.get("code") == "OK"
        logged_in = rpc_pb2.AuthenticateRequest.FromString(request).name if ok and path == AUTHENTICATE else ""
        rationed = "" if ok and context.writes else rationed_source(replica, context, logged_in)
        record_call(log, path, context, request, outcome, source=rationed)

    async def unary(request: bytes, context: Context) -> Response:
        if not log.admits():
            await refuse(request, context)
        code, more = Code.INTERNAL, Fields()
        try:
            response: Response = await method.handler(request, context)
            code, more = Code.OK, response_fields(path, response)
            return response
        except BaseException as error:
            code = status_code(error, context)
            raise
        finally:
            write(context, request, code=GO_NAMES[code], **more)

    async def stream(request: bytes | Requests, context: Context, recorded: bytes) -> AsyncIterator[bytes]:
        if not log.admits():
            await refuse(request, context)
        write(context, recorded, stage="begin", revision=state.store.revision)
        code = Code.INTERNAL
        try:
            responses = method.handler(request, context)
            try:
                async for response in responses:
                    yield response
            finally:
                await close_stream(responses)
            code = Code.OK
        except BaseException as error:
            code = status_code(error, context)
            raise
        finally:
            write(context, recorded, stage="end", code=GO_NAMES[code])

    def server_stream(request: bytes, context: Context) -> AsyncIterator[bytes]:
        return stream(request, context, request)

    def bidi(requests: Requests, context: Context) -> AsyncIterator[bytes]:
        renewed: set[int] = set()

        def on_request(context: Context, request: object, code: Code) -> None:
            """Record a request, but not the successful renewals of a lease after the first."""
            if not isinstance(request, Message):
                return
            lease = request.ID if isinstance(request, rpc_pb2.LeaseKeepAliveRequest) and code is Code.OK else None
            if lease in renewed:
                return
            if code is Code.OK and not log.admits():
                raise AUDIT_LOG_FAILING
            if lease is not None and len(renewed) < _MAX_REMEMBERED_LEASES:
                renewed.add(lease)
            encoded = request.SerializeToString()
            write(context, encoded, stage="message", revision=state.store.revision, code=GO_NAMES[code])

        context.observe_requests(on_request)
        return stream(requests, context, b"")

    return method.intercept(unary=unary, server_stream=server_stream, bidi=bidi)


def status_code(error: BaseException, context: Context) -> Code:
    """Return the status code of a call whose handler raised this error."""
    if isinstance(error, StatusError):
        return error.code
    if not isinstance(error, (asyncio.CancelledError, GeneratorExit)):
        return Code.INTERNAL
    late = context.deadline is not None and asyncio.get_running_loop().time() >= context.deadline
    return Code.DEADLINE_EXCEEDED if late else Code.CANCELED


def response_fields(path: str, response: Response) -> Fields:
    """Return the revision of a response; also `succeeded` of a transaction, and the ID of a granted lease."""
    chunks = (response,) if isinstance(response, bytes) else islice(response, 2)
    head = b"".join(chunk[:_MAX_HEADER_BYTES] for chunk in chunks)
    if head[:1] != RESPONSE_HEADER:
        return {}
    end = 2 + head[1]
    fields: Fields = {}
    revision = rpc_pb2.ResponseHeader.FromString(head[2:end]).revision
    if revision:
        fields["revision"] = revision
    # `succeeded` and `ID` directly follow the header, so the first bytes of the response contain them.
    if path == TXN:
        fields["succeeded"] = head.startswith(SUCCEEDED, end)
    elif path == GRANT:
        fields["ID"] = rpc_pb2.LeaseGrantResponse.FromString(head).ID
    return fields
