"""What a member serves to its clients, in each of its states. docs/explanations/lifecycle.md has the table."""

import asyncio
import logging
from collections.abc import Callable, Collection
from functools import partial

from raftkv import errors
from raftkv.replica.api import ReplicaApi
from raftkv.replica.replica import Replica
from raftkv.server.api.audit_log import AuditLog
from raftkv.server.api.call_checks import AUTHENTICATE, refusing_methods, unavailable
from raftkv.server.api.drain import ClientDrain
from raftkv.server.api.relay import Receiver
from raftkv.server.api.services import client_methods
from raftkv.server.assembly import REQUEST_OVERHEAD_BYTES
from raftkv.server.config import Config
from raftkv.server.config.shared_ca import SHARED_CA_WARNING, clients_pass_as_members
from raftkv.server.gateway import (
    Gateway,
    HealthChecks,
    Router,
    client_pages,
    gateway_paths,
    metrics_pages,
    variables_page,
)
from raftkv.server.gateway.backup_metrics import without_archive_url
from raftkv.server.gateway.certificate_metrics import CertificateMetrics
from raftkv.server.gateway.metrics import Metrics, counter, gauge, starting_metrics
from raftkv.server.member.backup import Backup
from raftkv.server.member.listeners import Listeners
from raftkv.server.member.resource_scope import ResourceScope, completed
from raftkv.server.member.states import START_WAIT_SECONDS, CurrentState, State
from raftkv.server.recovery.repair_status import RepairStatus
from raftkv.system.budget import MemoryBudget
from raftkv.system.disk import DiskTimes
from raftkv.system.histogram import Histogram
from raftkv.transport.grpc import App, ClientVersionCounter, Context, Multiplexer
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.account import Role
from raftkv.transport.http.asgi import ASGIApp, Scope
from raftkv.transport.peer import PeerTransport

logger = logging.getLogger(__name__)

URGENT = (
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/grpc.health.v1.Health/Check",
)
"""Small calls that overtake others. Without them, clients lose their leases and load balancers their targets."""
ESSENTIAL = (*URGENT, "/etcdserverpb.KV/DeleteRange", "/etcdserverpb.KV/Compact")
"""Calls that may use all of the budget's reserve."""
LASTING = (
    "/v3lockpb.Lock/Lock",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Observe",
    "/grpc.health.v1.Health/Watch",
)
"""Small calls that may never end. If they filled the reserve, even the Unlock that they wait for would be refused."""
PROBES = ("/health", "/livez", "/readyz")


class ClientPort:
    """The client port, and the health checks and metrics. What they answer follows the member's state."""

    def __init__(
        self,
        config: Config,
        listeners: Listeners,
        scope: ResourceScope,
        current: CurrentState,
        repairs: RepairStatus,
        backup: Backup,
        *,
        memory: MemoryBudget,
        audit: AuditLog | None,
    ) -> None:
        """Create the port, which serves nothing yet.

        Args:
            config: the member's settings.
            listeners: the bound sockets of --listen-client-urls.
            scope: ends each `serve`.
            current: the member's state, which decides whether clients are served or drained.
            repairs: read for its metrics.
            backup: read for its metrics.
            memory: the member's budget.
            audit: the audit log; None: calls are not recorded.
        """
        self._config = config
        self._memory = memory
        self._listeners = listeners
        self._scope = scope
        self._current = current
        self._repairs = repairs
        self._backup = backup
        self._audit = audit
        self._certificates = CertificateMetrics(config)
        self._drain = ClientDrain()
        self._serving: tuple[Replica, App] | None = None
        self._relayed: Receiver | None = None
        self._refusing: asyncio.Task[None] | None = None
        """The task that starts the server that answers without a replica."""
        self._waiting: asyncio.TimerHandle | None = None
        """The timer after which a starting member refuses calls, instead of letting connections wait."""
        self._replica_metrics: Callable[[], bytes] = starting_metrics
        self._checks = HealthChecks(self._replica_with_data, self._absence)
        current.subscribe(self._follow_state)

    async def start(self, monitors: Listeners) -> None:
        """Serve the pages of --listen-metrics-urls. The caller stops `monitors`, and calls `stop_refusing`."""
        self._waiting = asyncio.get_running_loop().call_later(START_WAIT_SECONDS, self._begin_refusing)
        load = ServerLoad(self._memory, Role.STRANGER)
        pages = Router(metrics_pages(self._checks, lambda: without_archive_url(self._render_metrics())))
        await monitors.serve(partial(App({}, load=load).pass_on, pages), load)

    def _replica_with_data(self) -> ReplicaApi | None:
        return None if self._serving is None or self._current.absence else self._serving[0].api

    def _absence(self) -> str:
        """Return why the member is not ready. Include any disk problem, because waiting will not solve that."""
        absence = self._current.absence or "this member is not listening"
        problem = "" if self._serving is None else self._serving[0].api.status.disk_problem
        return f"{absence}: {problem}" if problem else absence

    def _follow_state(self) -> None:
        state = self._current.state
        if state is State.STOPPED:
            return
        if self._current.absence:
            # Do not log the drain in the states that every new member passes through.
            quietly = state in (State.STARTING, State.RESTORING, State.JOINING)
            self._drain.begin(self._current.absence, quietly=quietly)
        elif state is State.SERVING:
            self._drain.end()
        elif self._serving is not None:
            replica, app = self._serving
            if outage := replica.components.availability.outage:
                self._drain.begin(outage)
                # etcd's client resumes a watch elsewhere after this error, but gives it up after `no leader`.
                app.end_streams(self._drain.ends_stream, errors.LeaderChanged)

    def _new_load(self) -> ServerLoad:
        return ServerLoad(
            self._memory,
            has_credentials=self._has_credentials,
            paced_paths=frozenset({AUTHENTICATE}),
            urgent_paths=frozenset(URGENT),
        )

    def _has_credentials(self, scope: Scope) -> bool:
        """Return whether a request has a valid token, or needs none. Without a replica, that is not known."""
        if self._serving is None:
            return False
        api = self._serving[0].api
        if not api.state.auth.enabled:
            return True
        headers = [(name.removeprefix(b"grpc-metadata-"), value) for name, value in scope["headers"]]
        return api.authenticator.token_user(Context(headers, None, None).metadata) is not None

    def _users_pass_as_members(self) -> bool:
        has_users = self._serving is not None and self._serving[0].state.auth.enabled
        return has_users and clients_pass_as_members(self._config)

    def _warn_of_shared_ca(self, users: Collection[str] | None = None) -> None:
        """Warn at the start, and after a change that affects all `users`, such as enabling authentication."""
        if users is None and self._users_pass_as_members():
            logger.warning(SHARED_CA_WARNING)

    def _render_metrics(self) -> bytes:
        parts = (self._current, self._repairs, self._backup, self._certificates)
        drain = gauge(
            "raftkv_draining_clients", "1 while clients are drained to the other members.", bool(self._drain.reason)
        )
        drain += counter(
            "raftkv_drained_calls_total", "Calls that were drained to the other members.", self._drain.calls
        )
        shared = gauge("raftkv_shared_ca", "1 if the peer port trusts the CA of users.", self._users_pass_as_members())
        return self._replica_metrics() + b"".join(part.render() for part in parts) + (drain + shared).encode()

    def _router(self, grpc: ASGIApp, load: ServerLoad, replica: Replica | None) -> Router:
        """Return the pages, and the JSON gateway to a gRPC application."""
        config = self._config
        max_bytes = config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        pages = client_pages(self._checks, self._render_metrics, debug=config.enable_pprof)
        if replica is not None:
            pages["/debug/vars"] = partial(variables_page, replica.api)
        gateway = Gateway(grpc, max_receive_bytes=max_bytes, load=load)
        return Router(
            pages,
            gateway=gateway if config.enable_grpc_gateway else None,
            origins=config.cors,
            auth_enabled=lambda: replica is not None and replica.state.auth.enabled,
        )

    # With a replica

    async def serve(
        self, replica: Replica, transport: PeerTransport, log_times: DiskTimes, flush_seconds: Histogram
    ) -> None:
        """Serve a replica's clients until the end of the resource scope.

        Args:
            replica: the running replica.
            transport: its connections to other members, for metrics.
            log_times: the durations of the log's writes and syncs, for metrics.
            flush_seconds: the durations of the store's flushes, for metrics.
        """
        config, current, checks, load = self._config, self._current, self._checks, self._new_load()
        methods = client_methods(
            config, replica.api, absence=lambda: current.absence, drain=self._drain, audit=self._audit
        )
        versions = ClientVersionCounter(b"client-api-version")
        metrics = Metrics(
            config,
            replica.components,
            transport,
            checks,
            methods,
            versions,
            log_times,
            flush_seconds,
            load,
            self._listeners.budget,
        )
        max_receive_bytes = config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        app = App(
            methods,
            max_receive_bytes=max_receive_bytes,
            client_versions=versions,
            load=load,
            urgent={*ESSENTIAL, *gateway_paths(ESSENTIAL), *PROBES},
            lasting={*LASTING, *gateway_paths(LASTING)},
        )
        self._serving, self._replica_metrics = (replica, app), metrics.render
        self._relayed = Receiver(methods, metrics_pages(checks, self._render_metrics))
        self._warn_of_shared_ca()
        replica.state.auth.subscribe(self._warn_of_shared_ca)
        # Apply the current state before serving: the member may have begun to drain while connections waited.
        self._follow_state()
        self._scope.closing.push_async_callback(self._listeners.stop)
        self._scope.closing.callback(self._forget_replica)
        both = Multiplexer(app, self._router(app, load, replica))
        await self._listeners.serve(both, load, ping_seconds=config.grpc_keepalive_min_time_seconds)

    async def answer_relayed(self, request: bytes, context: Context) -> bytes:
        """Answer a call that another member has passed on. Raise StatusError if no replica serves clients."""
        if self._relayed is None:
            raise unavailable(self._absence())
        return await self._relayed.answer(request, context)

    def _forget_replica(self) -> None:
        self._relayed = None
        self._serving, self._replica_metrics = None, starting_metrics

    # Without a replica

    async def refuse(self) -> None:
        """Answer probes, and refuse all calls with UNAVAILABLE, until `stop_refusing`. Safe to call twice."""
        await asyncio.shield(self._begin_refusing())

    def _begin_refusing(self) -> "asyncio.Task[None]":
        if self._refusing is None:
            load = self._new_load()
            methods = refusing_methods(lambda: self._current.absence, self._drain)
            grpc = App(methods, max_receive_bytes=self._config.max_request_bytes + REQUEST_OVERHEAD_BYTES, load=load)
            app = Multiplexer(grpc, self._router(grpc, load, None))
            self._follow_state()
            self._refusing = asyncio.ensure_future(self._listeners.serve(app, load))
        return self._refusing

    async def stop_refusing(self) -> None:
        """End `refuse`, and cancel the timer that would begin it. New connections then wait for `serve`."""
        if self._waiting is not None:
            self._waiting.cancel()
        refusing, self._refusing = self._refusing, None
        if refusing is not None:
            await completed(self._stop_after(refusing))

    async def _stop_after(self, starting: "asyncio.Task[None]") -> None:
        await asyncio.wait([starting])
        await self._listeners.stop()
