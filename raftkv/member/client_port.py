"""What a member serves to its clients, with a replica and without one."""

from collections.abc import Callable
from functools import partial

from raftkv.api.audit_log import AuditLog
from raftkv.api.away import served_without_replica
from raftkv.api.rate_limits import URGENT
from raftkv.api.services import client_methods
from raftkv.config import Config
from raftkv.disk import DiskTimes
from raftkv.gateway import (
    Gateway,
    HealthChecks,
    Router,
    client_pages,
    gateway_paths,
    metrics_pages,
    variables_page,
)
from raftkv.gateway.metrics import Metrics, starting_metrics
from raftkv.http import ServerLoad
from raftkv.http.asgi import ASGIApp, Receive, Scope, Send
from raftkv.http.limits import connections_allowed
from raftkv.member.assembly import (
    REQUEST_OVERHEAD_BYTES,
)
from raftkv.member.away import ClientDiversion
from raftkv.member.backup import Backup
from raftkv.member.listeners import Listeners
from raftkv.member.repair import calls_for_repair
from raftkv.member.repair_status import RepairStatus
from raftkv.member.run import Run, completed
from raftkv.observe.histogram import Histogram
from raftkv.peer import PeerTransport
from raftkv.replica.api import ReplicaApi
from raftkv.replica.replica import Replica
from raftkv.rpc import App, ClientVersionCounter, Multiplexer
from raftkv.rpc.responses import send_status
from raftkv.status import Code, StatusError

METRICS_INFLIGHT_BYTES = 64 << 20
"""Limit on the bytes in flight on the metrics port: large HTTP/2 headers, and responses that wait."""
METRICS_STREAMS = 1024
"""Maximum number of incomplete requests on the metrics port. Those of probes and scrapers arrive complete."""


class ClientPort:
    """The client port, and the health checks and metrics, which outlive a replica."""

    def __init__(
        self,
        config: Config,
        listeners: Listeners,
        run: Run,
        repairs: RepairStatus,
        backup: Backup,
        *,
        clock: Callable[[], float],
    ) -> None:
        """`repairs` and `backup` are only read."""
        self._config = config
        self._listeners = listeners
        self._run = run
        self._repairs = repairs
        self._backup = backup
        self._clock = clock
        self._diversion = ClientDiversion(listeners.send_away)
        self._serving: ReplicaApi | None = None
        self._without_replica = False
        self._replica_metrics: Callable[[], bytes] = starting_metrics
        self._checks = HealthChecks(lambda: self._serving, repairs.absence)

    async def serve_monitoring(self, listeners: Listeners) -> None:
        """Serve the pages of --listen-metrics-urls. The caller stops `listeners`."""
        load = ServerLoad(METRICS_INFLIGHT_BYTES, max_streams=METRICS_STREAMS)
        await listeners.serve(_limited(Router(metrics_pages(self._checks, self._render_metrics)), load), load)

    def _new_load(self) -> ServerLoad:
        config = self._config
        return ServerLoad(
            config.max_inflight_bytes, config.max_connections or connections_allowed(), config.max_streams
        )

    def _render_metrics(self) -> bytes:
        return self._replica_metrics() + self._repairs.render() + self._diversion.render() + self._backup.render()

    def forget_replica(self) -> None:
        """Let health checks and metrics report that there is no replica."""
        self._serving, self._replica_metrics = None, starting_metrics

    async def serve(
        self,
        replica: Replica,
        transport: PeerTransport,
        audit: AuditLog | None,
        log_times: DiskTimes,
        flush_seconds: Histogram,
    ) -> None:
        """Serve a replica until the end of the run. Its metrics include the times of the log and of flushes."""
        config = self._config
        methods = client_methods(config, replica.api, audit=audit, clock=self._clock)
        checks = self._checks
        self._serving = replica.api
        versions = ClientVersionCounter(b"client-api-version")
        load = self._new_load()
        metrics = Metrics(config, replica.parts, transport, checks, methods, versions, log_times, flush_seconds, load)
        self._replica_metrics = metrics.render
        self._run.closing.callback(self.forget_replica)
        max_receive_bytes = config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        urgent = {*URGENT, *gateway_paths(URGENT)}
        app = App(methods, max_receive_bytes=max_receive_bytes, client_versions=versions, load=load, urgent=urgent)
        gateway = Gateway(app, max_receive_bytes=max_receive_bytes, load=load) if config.enable_grpc_gateway else None
        pages = client_pages(checks, self._render_metrics, debug=config.enable_pprof)
        http = Router(
            pages | {"/debug/vars": partial(variables_page, replica.api)},
            gateway=gateway,
            origins=config.cors,
            auth_enabled=lambda: replica.state.auth.enabled,
        )
        self._run.closing.push_async_callback(self._listeners.stop)
        await self._listeners.serve(Multiplexer(app, http), load, ping_seconds=config.grpc_keepalive_min_time_seconds)
        self._diversion.end()
        replica.parts.availability.subscribe(partial(self._diversion.follow, app, replica.api.leadership))
        replica.lifecycle.subscribe(partial(self._leave_for_repair, replica))

    def _leave_for_repair(self, replica: Replica) -> None:
        """Send clients away before a replica that has just failed refuses their next call."""
        error = replica.lifecycle.failed.result()
        if calls_for_repair(error, replica.state.membership):
            replica.parts.availability.damaged()

    async def serve_without_replica(self) -> None:
        """Serve health checks and metrics on the client port, and send gRPC clients to the other members.

        This lasts until `stop`, because a repair or a rejoin takes several runs. Safe to call twice.
        """
        load = self._new_load()
        pages = _limited(
            Router(client_pages(self._checks, self._render_metrics, debug=self._config.enable_pprof)), load
        )

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            if dict(scope["headers"]).get(b"content-type", b"").startswith(b"application/grpc"):
                await send_status(
                    send, StatusError(Code.UNAVAILABLE, f"raftkv: {self._repairs.absence()}"), started=False
                )
            else:
                await pages(scope, receive, send)

        if not self._without_replica:
            self._without_replica = True
            await self._listeners.serve(app, load)
        self._diversion.begin(self._repairs.absence(), served_without_replica)

    async def stop(self) -> None:
        """End `serve_without_replica`, if it was called. New connections then wait for `serve`."""
        if self._without_replica:
            self._without_replica = False
            await completed(self._listeners.stop())


def _limited(pages: Router, load: ServerLoad) -> ASGIApp:
    """Return `pages` with the limit of `load` on incomplete requests, for a port without gRPC methods."""
    return partial(App({}, load=load).pass_on, pages)
