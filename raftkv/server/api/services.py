"""The methods served on the client port."""

import asyncio
import inspect
import re
from collections.abc import Callable, Iterator
from functools import partial

from raftkv.pb.descriptors import POOL
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.auth import AuthService
from raftkv.server.api.backup import BackupService
from raftkv.server.api.cluster import ClusterService
from raftkv.server.api.election import ElectionService
from raftkv.server.api.kv import KVService
from raftkv.server.api.lease import LeaseService
from raftkv.server.api.lock import LockService
from raftkv.server.api.maintenance import MaintenanceService
from raftkv.server.api.members import MembersService
from raftkv.server.api.messages import RequestLimits
from raftkv.server.api.watch import WatchService
from raftkv.server.config import Config
from raftkv.server.interceptors.call_checks import with_call_checks
from raftkv.server.interceptors.drain import ClientDrain
from raftkv.server.interceptors.fail_closed import FailClosed
from raftkv.server.interceptors.samples import Samples
from raftkv.server.rpcs import check_rows
from raftkv.transport.grpc import Kind, Method, health, reflection

_SERVICES: dict[str, type] = {
    "etcdserverpb.KV": KVService,
    "etcdserverpb.Watch": WatchService,
    "etcdserverpb.Lease": LeaseService,
    "v3lockpb.Lock": LockService,
    "v3electionpb.Election": ElectionService,
    "etcdserverpb.Cluster": ClusterService,
    "etcdserverpb.Maintenance": MaintenanceService,
    "etcdserverpb.Auth": AuthService,
    "raftkvpb.Backup": BackupService,
    "raftkvpb.Members": MembersService,
}


def method_kinds() -> dict[str, Kind]:
    """Return the kind of each method of `client_methods`, by path. This needs no replica.

    Raises:
        RuntimeError: a method has no row in `RPCS`.
    """
    public = {**health.KINDS, **{path: method.kind for path, method in reflection.methods(()).items()}}
    kinds = {path: kind for path, kind, _, _ in _rpcs()} | public
    check_rows(kinds)
    return kinds


def client_methods(
    config: Config,
    replica: ReplicaApi,
    samples: Samples,
    *,
    unready: Callable[[], str] = str,
    caught_up: asyncio.Event | None = None,
    drain: ClientDrain | None = None,
    fail_closed: FailClosed | None = None,
) -> dict[str, Method]:
    """Return the methods by path, with their checks.

    Args:
        samples: the calls that Top reports.
        unready: returns why the member is not ready, or an empty string, for health checks.
        caught_up: set once the replica has caught up since its start; None: it has.
        drain: selects the calls that are sent to other members; None: no call is.
        fail_closed: refuses calls while authentication is off; None: everyone is served then.

    Raises:
        RuntimeError: the access rule of a method cannot be enforced.
    """
    limits = RequestLimits(max_request_bytes=config.max_request_bytes, max_txn_ops=config.max_txn_ops)
    watch = WatchService(replica, progress_seconds=config.watch_progress_notify_interval_seconds)
    services = (
        KVService(replica, limits),
        watch,
        LeaseService(replica, caught_up),
        LockService(replica, limits),
        ElectionService(replica, limits),
        ClusterService(replica),
        MaintenanceService(replica),
        AuthService(replica, limits),
        BackupService(replica),
        MembersService(replica, samples, watch.streams),
    )
    by_class = {type(service): service for service in services}
    methods = {path: Method(kind, getattr(by_class[owner], handler)) for path, kind, owner, handler in _rpcs()}
    public = health.methods(lambda: not replica.status.failed and not unready(), partial(replica.until, lazy=True))
    for path, method in reflection.methods({path.split("/")[1] for path in (*methods, *public)}).items():
        public[path] = method if fail_closed is None else fail_closed.guard_stream(method)
    methods = {path: with_call_checks(replica, path, method, drain, fail_closed) for path, method in methods.items()}
    return methods | public


def _rpcs() -> Iterator[tuple[str, Kind, type, str]]:
    """Yield the path and kind of each RPC, and the class and name of its handler: the RPC's name in snake case.

    Handlers that are asynchronous generators are served as streams, even if they yield only one response, because
    streams are cancelled when the client disconnects or the server stops. Lock and Campaign may wait indefinitely.
    """
    for name, owner in _SERVICES.items():
        for rpc in POOL.FindServiceByName(name).methods:
            handler = re.sub("(?<=[a-z])(?=[A-Z])", "_", rpc.name).lower()
            if rpc.client_streaming:
                kind = Kind.BIDI
            elif rpc.server_streaming or inspect.isasyncgenfunction(getattr(owner, handler)):
                kind = Kind.SERVER_STREAM
            else:
                kind = Kind.UNARY
            yield f"/{name}/{rpc.name}", kind, owner, handler
