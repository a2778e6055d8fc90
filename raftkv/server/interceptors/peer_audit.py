"""Writes the changes that arrive at the peer port to the audit log.

These are changes of membership, and the proposals that followers forward. A leader's entries and snapshots repeat
changes that it has recorded, so only the beginning of their streams gets a line. Streams are never refused: one full
disk must not stop the cluster.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import GO_NAMES, Code
from raftkv.raft import Propose
from raftkv.server.interceptors.audit import AUDIT_LOG_FAILING, record_call, record_writes, status_code
from raftkv.server.interceptors.audit_fields import Fields, message_fields
from raftkv.server.interceptors.audit_log import AuditLog
from raftkv.transport.grpc import Context, Method, Requests, Response
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import claimed_sender


def _rejoin_code(response: bytes) -> int:
    replaced = rpcs.REJOIN.decode_response(response).outcome == peer_pb2.RejoinResponse.REPLACED
    return Code.OK if replaced else Code.FAILED_PRECONDITION


_CODES: dict[str, Callable[[bytes], int]] = {
    rpcs.CHANGE_MEMBERS.path: lambda response: rpcs.CHANGE_MEMBERS.decode_response(response).code,
    rpcs.RECONCILE.path: lambda response: rpcs.RECONCILE.decode_response(response).code,
    rpcs.REJOIN.path: _rejoin_code,
}
"""For each audited method, a function that returns the status that its response reports."""
_MAY_HAVE_CHANGED = (Code.OK, Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)
_STREAMS = (rpcs.MESSAGES.path, rpcs.SNAPSHOT.path, rpcs.VOTE.path)
"""The streams that can carry entries or a store."""


def with_peer_audit(methods: Mapping[str, Method], log: AuditLog) -> dict[str, Method]:
    """Return the peer port's methods by path, with an interceptor on those that carry changes."""
    calls = {path: _audited_call(path, methods[path], log) for path in _CODES}
    streams = {path: _audited_stream(path, methods[path], log) for path in _STREAMS}
    return {**methods, **calls, **streams}


def _audited_call(path: str, method: Method, log: AuditLog) -> Method:
    async def unary(request: bytes, context: Context) -> Response:
        if not log.admits():
            raise AUDIT_LOG_FAILING
        code = Code.INTERNAL
        try:
            response: Response = await method.handler(request, context)
            code = Code(_CODES[path](response if isinstance(response, bytes) else b"".join(response)))
            return response
        except BaseException as error:
            code = status_code(error, context)
            raise
        finally:
            outcome: Fields = {"member": f"{claimed_sender(context):x}", "code": GO_NAMES[code]}
            record_call(log, path, context, request, outcome, source="" if code in _MAY_HAVE_CHANGED else "peers")

    return Method.unary(unary)


def _audited_stream(path: str, method: Method, log: AuditLog) -> Method:
    def stream(requests: Requests, context: Context) -> Any:
        call: Fields = {"method": path, "remote": context.peer, "member": f"{claimed_sender(context):x}"}
        # A member in repair polls for votes, which must not use up the lines of the other streams.
        if log.take_ration(path):
            log.add({**call, "stage": "begin"})
        context.observe_requests(partial(_record_forwarded, log, call))
        return method.handler(requests, context)

    return Method(method.kind, stream, method.calls, method.max_receive_bytes, method.limited)


def _record_forwarded(log: AuditLog, call: Fields, _: Context, message: object, code: Code) -> None:
    assert isinstance(message, Propose)
    for data in message.data:
        for proposal in log_pb2.Batch.FromString(data).proposals:
            if log.blocked:
                log.suppress("forwarded")
            elif not _is_routine(proposal) or log.take_ration("forwarded checks"):
                _record_proposal(log, call, proposal)


def _is_routine(proposal: log_pb2.Proposal) -> bool:
    """Return whether a health check may have made this proposal."""
    lists_alarms = proposal.HasField("alarm") and proposal.alarm.action == rpc_pb2.AlarmRequest.GET
    return lists_alarms or proposal.HasField("log_in")


def _record_proposal(log: AuditLog, call: Fields, proposal: log_pb2.Proposal) -> None:
    operation = proposal.WhichOneof("operation")
    line: Fields = {**call, "operation": operation}
    if proposal.caller.user:
        line["user"] = proposal.caller.user
    fields = message_fields(getattr(proposal, operation)) if operation else {}
    log.add({**line, "stage": "message", "request": fields})
    if "truncated" in fields:
        record_writes(log, line, proposal.txn.SerializeToString())
