"""The methods served on the client port."""

import inspect
import re
from collections.abc import Callable
from functools import partial

from raftkv.pb.descriptors import POOL
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import check_access_rules
from raftkv.server.api.audit import rationed_source, with_audit
from raftkv.server.api.audit_log import AuditLog
from raftkv.server.api.auth import AuthService
from raftkv.server.api.backup import BackupService
from raftkv.server.api.call_checks import with_call_checks
from raftkv.server.api.cluster import ClusterService
from raftkv.server.api.drain import ClientDrain
from raftkv.server.api.election import ElectionService
from raftkv.server.api.kv import KVService
from raftkv.server.api.lease import LeaseService
from raftkv.server.api.lock import LockService
from raftkv.server.api.maintenance import MaintenanceService
from raftkv.server.api.members import MembersService
from raftkv.server.api.messages import RequestLimits
from raftkv.server.api.watch import WatchService
from raftkv.server.config import Config
from raftkv.transport.grpc import Method, health, reflection
from raftkv.transport.grpc.timing import with_timing


def client_methods(
    config: Config,
    replica: ReplicaApi,
    *,
    absence: Callable[[], str] = str,
    drain: ClientDrain | None = None,
    audit: AuditLog | None = None,
) -> dict[str, Method]:
    """Return the methods by path, with all interceptors that the settings ask for.

    Args:
        config: the member's settings.
        replica: the replica that the handlers call.
        absence: returns why the member serves no data, or an empty string. By default, it always serves its data.
        drain: selects the calls that are sent to other members; None: no call is.
        audit: the audit log; None: calls are not recorded.

    Raises:
        RuntimeError: a method cannot be served safely, for example because it has no access rule.
    """
    limits = RequestLimits(max_request_bytes=config.max_request_bytes, max_txn_ops=config.max_txn_ops)
    services = {
        "etcdserverpb.KV": KVService(replica, limits),
        "etcdserverpb.Watch": WatchService(
            replica, progress_seconds=config.watch_progress_notify_interval_seconds, drain=drain
        ),
        "etcdserverpb.Lease": LeaseService(replica),
        "v3lockpb.Lock": LockService(replica, limits),
        "v3electionpb.Election": ElectionService(replica, limits),
        "etcdserverpb.Cluster": ClusterService(replica),
        "etcdserverpb.Maintenance": MaintenanceService(replica),
        "etcdserverpb.Auth": AuthService(replica, limits),
        "raftkvpb.Backup": BackupService(replica),
        "raftkvpb.Members": MembersService(replica),
    }
    methods = {path: one for name, service in services.items() for path, one in _methods(name, service).items()}
    public = health.methods(lambda: not replica.status.failed and not absence(), partial(replica.until, lazy=True))
    public |= reflection.methods({path.split("/")[1] for path in (*methods, *public)})
    check_access_rules((*methods, *public))
    methods = {path: with_call_checks(replica, path, method, absence, drain) for path, method in methods.items()}
    methods |= public
    if audit is not None:
        methods = {
            path: with_audit(
                path, method, audit, lambda: replica.state.store.revision, partial(rationed_source, replica)
            )
            for path, method in methods.items()
        }
    if config.metrics == "extensive":
        methods = {path: with_timing(method) for path, method in methods.items()}
    return methods


def _methods(name: str, service: object) -> dict[str, Method]:
    """Return the methods of a service by path. The handler of an RPC has its name, in snake case.

    Handlers that are asynchronous generators are served as streams, even if they yield only one response, because
    streams are cancelled when the client disconnects or the server stops. Lock and Campaign may wait indefinitely.
    """
    methods = {}
    for rpc in POOL.FindServiceByName(name).methods:
        handler = getattr(service, re.sub("(?<=[a-z])(?=[A-Z])", "_", rpc.name).lower())
        if rpc.client_streaming:
            method = Method.bidi(handler)
        elif rpc.server_streaming or inspect.isasyncgenfunction(handler):
            method = Method.server_stream(handler)
        else:
            method = Method.unary(handler)
        methods[f"/{name}/{rpc.name}"] = method
    return methods
