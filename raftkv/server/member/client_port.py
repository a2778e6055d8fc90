"""What a member serves to its clients, in each of its states (docs/guarantees.md#the-states-of-a-member)."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial

from raftkv import errors
from raftkv.load.accounts import Trust
from raftkv.load.memory import MemoryBudget
from raftkv.load.scheduler import Scheduler
from raftkv.protocol import tls_report
from raftkv.replica.api import ReplicaApi
from raftkv.replica.replica import Replica
from raftkv.server.api.relay import Receiver
from raftkv.server.assembly import REQUEST_OVERHEAD_BYTES
from raftkv.server.config import Config
from raftkv.server.gateway.json_gateway import Gateway
from raftkv.server.gateway.json_paths import gateway_paths
from raftkv.server.interceptors.fail_closed import is_exempt
from raftkv.server.member.backup import Backup
from raftkv.server.member.gate import ClientGate, ClientInterceptor, unavailable
from raftkv.server.member.listeners import Listeners
from raftkv.server.member.peer_certificates import PeerCertificates
from raftkv.server.member.resource_scope import ResourceScope, completed
from raftkv.server.member.states import START_WAIT_SECONDS, CurrentState, State
from raftkv.server.monitoring.backup_metrics import without_archive_url
from raftkv.server.monitoring.certificate_metrics import CertificateMetrics
from raftkv.server.monitoring.health import HealthChecks
from raftkv.server.monitoring.metrics import Metrics, counter, gauge, starting_metrics
from raftkv.server.monitoring.pages import certificates_page, client_pages, metrics_pages, variables_page
from raftkv.server.repair.status import RepairStatus
from raftkv.server.router import Router
from raftkv.server.rpcs import AUTHENTICATE, LOCK_CALLS, OVERTAKING_CALLS, URGENT_CALLS
from raftkv.system.disk import DiskTimes
from raftkv.system.histogram import Histogram
from raftkv.transport.grpc import App, ClientVersionCounter, Context, Multiplexer
from raftkv.transport.grpc.method import parse_metadata
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.requests import Request
from raftkv.transport.peer import PeerTransport

PROBES = ("/health", "/livez", "/readyz")
VARIABLES = "/debug/vars"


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
        intercept: ClientInterceptor | None,
        peers: PeerCertificates,
    ) -> None:
        """Create the port, which serves nothing yet.

        Args:
            listeners: the bound sockets of --listen-client-urls.
            scope: ends each `serve`.
            current: the member's state, which decides whether clients are served or drained.
            repairs: read for its metrics.
            backup: read for its metrics.
            intercept: wraps the methods of each replica, outside their checks.
            peers: read for its metric.
        """
        self._config = config
        self._memory = memory
        self._listeners = listeners
        self._scope = scope
        self._current = current
        self._repairs = repairs
        self._backup = backup
        self._intercept = intercept
        self._peers = peers
        self._certificates = CertificateMetrics(config)
        self._replica: Replica | None = None
        self._accepting: asyncio.Task[None] | None = None
        """The task that starts the servers."""
        self._waiting: asyncio.TimerHandle | None = None
        """The timer after which a starting member accepts connections."""
        self._replica_metrics: Callable[[], bytes] = starting_metrics
        self._checks = HealthChecks(self._replica_with_data, self._absence, self._unready)
        self._load = ServerLoad(
            memory,
            Scheduler(),
            has_credentials=self._has_credentials,
            paced_paths=frozenset({AUTHENTICATE}),
            urgent_paths=OVERTAKING_CALLS,
        )
        self.scheduler = self._load.scheduler
        self._versions = ClientVersionCounter(b"client-api-version")
        self._max_receive_bytes = config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        make_app = partial(
            App,
            max_receive_bytes=self._max_receive_bytes,
            client_versions=self._versions,
            urgent={*URGENT_CALLS, *gateway_paths(URGENT_CALLS), *PROBES},
            locks={*LOCK_CALLS, *gateway_paths(LOCK_CALLS)},
        )
        self._gate = ClientGate(config, current, self._load, make_app)
        self._monitoring = metrics_pages(self._checks, self._render_metrics)
        self._monitoring[tls_report.PATH] = partial(certificates_page, self._report_tls)
        self._pages = self._monitoring | client_pages(self._checks, self._render_metrics, debug=config.enable_pprof)
        self._relayed = Receiver(self._gate.methods, self._monitoring)

    async def start(self, monitors: Listeners) -> None:
        """Serve the pages of --listen-metrics-urls. The caller stops `monitors`, and calls `stop`."""
        self._waiting = asyncio.get_running_loop().call_later(START_WAIT_SECONDS, self._begin_accepting)
        load = ServerLoad(self._memory, Scheduler(), Trust.UNAUTHENTICATED)
        pages = Router(metrics_pages(self._checks, lambda: without_archive_url(self._render_metrics())))
        await monitors.serve(Multiplexer(App({}, load), pages, only_http=True), load)

    def _replica_with_data(self) -> ReplicaApi | None:
        return None if self._replica is None or self._current.absence else self._replica.api

    def _absence(self) -> str:
        """Return why the member is not ready. Include any disk problem, because waiting will not solve that."""
        absence = self._current.absence or "this member is not listening"
        problem = "" if self._replica is None else self._replica.api.status.disk_problem
        return f"{absence}: {problem}" if problem else absence

    async def _unready(self) -> str:
        """Return why a member with its data is not ready; empty if it is. A script may ask right after the start."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_WAIT_SECONDS):
                await self._current.caught_up.wait()
        details = self._replica is not None and self._replica.api.status.disk_problem
        return self._current.unready and (details or self._current.unready)

    def _has_credentials(self, headers: Sequence[tuple[bytes, bytes]]) -> bool:
        """Return whether a request has a valid token, or needs none. Without a replica, that is not known."""
        if self._replica is None:
            return False
        api = self._replica.api
        if not api.state.auth.enabled:
            return True
        metadata = parse_metadata((name.removeprefix(b"grpc-metadata-"), value) for name, value in headers)
        return api.authenticator.token_user(metadata) is not None

    def _users_pass_as_members(self) -> bool:
        has_users = self._replica is not None and self._replica.state.auth.enabled
        return has_users and bool(self._peers.unsure)

    def _render_metrics(self) -> bytes:
        parts = (self._current, self._repairs, self._backup, self._certificates)
        drain, blocked = self._gate.drain, self._current.audit_log_blocked
        drains = drain.outage is not None or self._load.prefaces.withheld
        text = gauge("raftkv_draining_clients", "1 while clients are drained to the other members.", drains)
        text += counter("raftkv_drained_calls_total", "Calls that were drained to the other members.", drain.calls)
        text += counter("raftkv_future_revisions_total", "Calls for a future revision.", self._gate.future_revisions)
        text += gauge("raftkv_audit_log_blocked", "1 while calls are refused because of the audit log.", blocked)
        text += gauge(
            "raftkv_shared_ca",
            "1 if a member cannot name its certificate, so users pass as members.",
            self._users_pass_as_members(),
        )
        return self._replica_metrics() + b"".join(part.render() for part in parts) + text.encode()

    def _auth_enabled(self) -> bool | None:
        """Return whether authentication is enabled; None until this member has caught up."""
        replica = self._replica_with_data()
        return None if replica is None or self._current.state is State.CATCHING_UP else replica.state.auth.enabled

    def _page_refusal(self, request: Request) -> str:
        """Apply --fail-closed to the pages that are not for monitoring."""
        if not self._config.fail_closed or request.path in self._monitoring or is_exempt(request.connection.identity):
            return ""
        if self._replica is not None and self._replica.state.auth.enabled:
            return ""
        return self._gate.reason if self._auth_enabled() is None else errors.AuthenticationOff.TEXT

    def _report_tls(self) -> tls_report.TlsReport:
        refused_calls = 0 if self._gate.fail_closed is None else self._gate.fail_closed.refused_calls
        return self._listeners.tls.report(auth_enabled=self._auth_enabled(), refused_calls=refused_calls)

    # The servers, which outlast a replica so that calls can wait for the next one

    async def accept(self) -> None:
        """Accept connections until `stop`. Safe to call twice."""
        await asyncio.shield(self._begin_accepting())

    def _begin_accepting(self) -> asyncio.Task[None]:
        if self._accepting is None:
            config, app, load = self._config, self._gate.app, self._load
            gateway = Gateway(app, max_receive_bytes=self._max_receive_bytes)
            router = Router(
                self._pages,
                gateway=gateway if config.enable_grpc_gateway else None,
                origins=config.cors,
                auth_enabled=lambda: bool(self._auth_enabled()),
                page_refusal=self._page_refusal,
            )
            self._accepting = asyncio.ensure_future(
                self._listeners.serve(
                    Multiplexer(app, router), load, ping_seconds=config.grpc_keepalive_min_time_seconds
                )
            )
        return self._accepting

    async def stop(self) -> None:
        """Refuse the calls that wait, let the others finish, and close all connections."""
        if self._waiting is not None:
            self._waiting.cancel()
        self._gate.close()
        if self._accepting is not None:
            await completed(self._stop_after(self._accepting))

    async def _stop_after(self, starting: asyncio.Task[None]) -> None:
        await asyncio.wait([starting])
        await self._listeners.stop()

    # With a replica

    def serve(self, replica: Replica, transport: PeerTransport, log_times: DiskTimes, flush_seconds: Histogram) -> None:
        """Pass calls to a replica until the end of the resource scope.

        Args:
            transport: its connections to other members, for metrics.
            log_times: the durations of the log's writes and syncs, for metrics.
            flush_seconds: the durations of the store's flushes, for metrics.
        """
        metrics = Metrics(
            self._config,
            replica.components,
            transport,
            self._checks,
            self._gate.methods,
            self._versions,
            log_times,
            flush_seconds,
            self._load,
            self._listeners.budget,
        )
        self._replica, self._replica_metrics = replica, metrics.render
        self._pages[VARIABLES] = partial(variables_page, replica.api)
        self._scope.closing.push_async_callback(self._forget_replica)
        self._gate.attach(replica.api, self._intercept)

    async def answer_relayed(self, request: bytes, context: Context) -> bytes:
        """Answer a call that another member has passed on. Raise StatusError if no replica serves clients."""
        if self._replica is None:
            raise unavailable(self._absence())
        return await self._relayed.answer(request, context)

    async def _forget_replica(self) -> None:
        self._replica, self._replica_metrics = None, starting_metrics
        del self._pages[VARIABLES]
        await self._gate.detach()
