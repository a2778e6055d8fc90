"""Writes the changes of membership that arrive at the peer port to the audit log."""

from collections.abc import Callable, Mapping

from raftkv.pb import peer_pb2
from raftkv.protocol.status import GO_NAMES, Code
from raftkv.server.api.audit import AUDIT_LOG_FAILING, record_call, status_code
from raftkv.server.api.audit_fields import Fields
from raftkv.server.api.audit_log import AuditLog
from raftkv.transport.grpc import Context, Method
from raftkv.transport.peer import paths
from raftkv.transport.peer.authentication import claimed_sender


def _rejoin_code(response: bytes) -> int:
    replaced = peer_pb2.RejoinResponse.FromString(response).outcome == peer_pb2.RejoinResponse.REPLACED
    return Code.OK if replaced else Code.FAILED_PRECONDITION


_CODES: dict[str, Callable[[bytes], int]] = {
    paths.CHANGE_MEMBERS: lambda response: peer_pb2.MemberChanged.FromString(response).code,
    paths.RECONCILE: lambda response: peer_pb2.Reconciled.FromString(response).code,
    paths.REJOIN: _rejoin_code,
}
"""For each audited method, a function that returns the status that its response reports."""
_MAY_HAVE_CHANGED = (Code.OK, Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED)


def with_peer_audit(methods: Mapping[str, Method], log: AuditLog) -> dict[str, Method]:
    """Return the peer port's methods by path, with an interceptor on those that change the membership."""
    return {path: _audited(path, method, log) if path in _CODES else method for path, method in methods.items()}


def _audited(path: str, method: Method, log: AuditLog) -> Method:
    async def unary(request: bytes, context: Context) -> bytes:
        if not log.admits():
            raise AUDIT_LOG_FAILING
        code = Code.INTERNAL
        try:
            response: bytes = await method.handler(request, context)
            code = Code(_CODES[path](response))
            return response
        except BaseException as error:
            code = status_code(error, context)
            raise
        finally:
            outcome: Fields = {"member": f"{claimed_sender(context):x}", "code": GO_NAMES[code]}
            record_call(log, path, context, request, outcome, source="" if code in _MAY_HAVE_CHANGED else "peers")

    return Method.unary(unary)
