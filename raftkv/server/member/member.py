"""A real member: it binds the ports, locks the data directory, and then runs its lifecycle.

A port in use or a data directory of another cluster is found before anything is written. A start can take long, so
--listen-metrics-urls are served first.
"""

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial

from raftkv.load.connections import ConnectionBudget
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import WorkerThread
from raftkv.server.config import Config, StartError
from raftkv.server.config.memory import memory_budget
from raftkv.server.config.shared_ca import clients_pass_as_members
from raftkv.server.config.tls import check_files, make_files
from raftkv.server.datadir.data_dir import DataDir, disk_error
from raftkv.server.datadir.first_start import etcd_import_command
from raftkv.server.datadir.identity import Identity
from raftkv.server.member.activity import describe
from raftkv.server.member.backup import Backup
from raftkv.server.member.client_port import ClientPort
from raftkv.server.member.gate import ClientInterceptor
from raftkv.server.member.lifecycle import MemberLifecycle
from raftkv.server.member.listeners import Listeners
from raftkv.server.member.member_tls import MemberTls
from raftkv.server.member.peer_certificates import PeerCertificates
from raftkv.server.member.peer_port import PeerHook, PeerPort
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.states import CurrentState, State
from raftkv.server.member.system_host import SystemHost, make_tokens
from raftkv.server.repair.status import RepairStatus
lazy from raftkv.server.interceptors.audit import with_audit
lazy from raftkv.server.interceptors.audit_log import AuditLog, RotatingFile
lazy from raftkv.server.interceptors.peer_audit import with_peer_audit

logger = logging.getLogger(__name__)


def check_config(config: Config) -> None:
    """Raise StartError if a setting, or a certificate or key that it names, cannot be used. Needs an event loop."""
    try:
        check_files(config)
        make_tokens(config)
    except ValueError as error:
        raise StartError(str(error)) from error


async def _first_of(*waits: Awaitable[object]) -> None:
    """Wait until one of them ends. Coroutines are cancelled afterwards, but futures and tasks continue."""
    futures = [asyncio.ensure_future(one) for one in waits]
    try:
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in set(futures).difference(waits):
            task.cancel()


class MemberServer:
    """One running member: `start`, then `stop`; `wait_failed` returns when it failed by itself."""

    def __init__(
        self,
        config: Config,
        *,
        clock: Callable[[], float] = time.monotonic,
        collect_garbage: Callable[[], None] = lambda: None,
        bound: dict[str, socket.socket] | None = None,
    ) -> None:
        """Describe a member. `start` runs it.

        Args:
            clock: returns monotonic seconds, for leases.
            collect_garbage: called when a replica or a repair has ended.
            bound: the sockets of client URLs that listen already, from `bound_in_advance`.
        """
        self.config = config
        self.memory = memory_budget(config.memory_limit_bytes)
        """The budget of all listeners and of the replica."""
        self._collect_garbage = collect_garbage
        self._bound = bound
        self._clock = clock
        self._exit = contextlib.AsyncExitStack()
        self._current = CurrentState()
        self._running: tuple[MemberLifecycle, asyncio.Task[BaseException]] | None = None
        self._listeners: dict[str, Listeners] = {}

    @property
    def _lifecycle(self) -> MemberLifecycle:
        assert self._running is not None, "call start() first"
        lifecycle, _ = self._running
        return lifecycle

    @property
    def state(self) -> State:
        """What this member is doing."""
        return self._current.state

    @property
    def is_ready(self) -> bool:
        """Whether this member is ready, and has published its name. After a rejoin, it must be a voter again."""
        return self.state is State.SERVING and self._lifecycle.ready.is_set()

    def activity(self) -> str:
        """Return one line that says what this member is doing or waiting for."""
        lifecycle = self._lifecycle if self._running else None
        if lifecycle and lifecycle.removed.is_set():
            return "removed from the cluster"
        if self.state is State.STOPPED:
            return "stopped"
        if lifecycle and lifecycle.replica:
            return describe(self._current, lifecycle.replica, ready=lifecycle.ready.is_set())
        return self._current.waiting or self._current.absence

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition on `activity` or `is_ready` holds. Only one task may wait at a time."""
        while not condition():
            self._current.changed.clear()
            waits: list[Awaitable[bool]] = [self._current.changed.wait()]
            if self._running and self._lifecycle.replica:
                waits.append(self.replica.until(condition, lazy=True))
            await _first_of(*waits)

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once started."""
        return self._lifecycle.identity

    @property
    def replica(self) -> Replica:
        """The replica, while the member is joining, catching up, serving or draining."""
        assert self._lifecycle.replica is not None, f"this member is {self.state.value}"
        return self._lifecycle.replica

    @property
    def client_addresses(self) -> tuple[str, ...]:
        """`host:port` or `unix://PATH` of each client URL, known once started."""
        return self._listeners["client"].addresses if self._listeners else ()

    @property
    def peer_addresses(self) -> tuple[str, ...]:
        """`host:port` of each peer URL, known once started."""
        return self._listeners["peer"].addresses if self._listeners else ()

    async def start(self) -> None:
        """Open or create the data, serve all ports and begin to take part. A damaged store is repaired first.

        Raises:
            StartError: a port is in use; the data directory belongs to another member, is locked, not writable or
                beyond repair; or it is empty although this member took part before.
        """
        try:
            lifecycle = await self._acquire()
            living = asyncio.ensure_future(lifecycle.live())
            self._running = lifecycle, living
            await _first_of(lifecycle.started.wait(), living)
            if not lifecycle.started.is_set():
                raise living.result()
        except OSError as error:
            await self.stop()
            raise disk_error(error, self.config.data_dir) from error
        except BaseException:
            await self.stop()
            raise

    async def _acquire(self) -> MemberLifecycle:
        """Check the settings, and take what lasts as long as the member: its addresses, its lock and its audit log."""
        config, current, scope, repairs = self.config, self._current, ResourceScope(), RepairStatus()
        check_config(config)
        backup = Backup(config, scope)
        connections, tls = ConnectionBudget(self.memory), MemberTls(config)
        clients = Listeners(config, "listen-client-urls", "client", connections, self._exit, self._bound, tls=tls)
        peers = Listeners(config, "listen-peer-urls", "peer", connections, self._exit, tls=tls)
        monitors = Listeners(config, "listen-metrics-urls", "client", connections, self._exit, tls=tls)
        data_dir = DataDir(config.data_dir, etcd_import_command(config))
        data_dir.lock()
        self._exit.callback(data_dir.close)
        for warning in data_dir.warnings():
            logger.warning(warning)
        make_files(config)
        self._exit.callback(tls.stop)
        tls.start()
        self._listeners = {"client": clients, "peer": peers}
        audit, peer_audit = self._open_audit_log() if config.audit_log else (None, dict)
        dial = tls.dialer()
        certificates = PeerCertificates(dial.certificates, partial(clients_pass_as_members, config))
        client_port = ClientPort(
            config, clients, scope, current, repairs, backup, memory=self.memory, intercept=audit, peers=certificates
        )
        self._exit.push_async_callback(scope.end)
        self._exit.push_async_callback(client_port.stop)
        self._exit.push_async_callback(monitors.stop)
        for listeners in (clients, peers, monitors):
            # Registered last and thus run first, so that connections are refused while the member stops.
            self._exit.callback(listeners.unbind)
        await client_port.start(monitors)
        host = SystemHost(
            config,
            scope,
            client_port,
            backup,
            dial=dial,
            memory=self.memory,
            clock=self._clock,
            collect_garbage=self._collect_garbage,
        )
        return MemberLifecycle(config, host, scope, PeerPort(peers, scope, peer_audit, certificates), current, repairs)

    async def stop(self) -> None:
        """Transfer leadership, hand over the clients, finish their calls, flush and close. Safe to call twice."""
        if self._running is None:
            await self._exit.aclose()
        else:
            await self._stop(*self._running)
        self._current.enter(State.STOPPED)

    async def _stop(self, lifecycle: MemberLifecycle, living: asyncio.Task[BaseException]) -> None:
        lifecycle.prepare_to_stop()
        await lifecycle.save_timers()
        replica = lifecycle.replica
        if replica is not None and lifecycle.started.is_set() and not replica.fail_stop.stopped:
            await replica.api.leadership.transfer_leadership()
            others_serve = replica.node.leader not in (0, replica.node.id)
            if others_serve and self.state is State.SERVING and not lifecycle.removed.is_set():
                await self._listeners["client"].hand_over()
                # That takes up to ten seconds, in which another stopping leader may have chosen this member.
                if not replica.fail_stop.stopped:
                    await replica.api.leadership.transfer_leadership()
            if not replica.fail_stop.stopped:
                # Close before cancelling the lifecycle, which must still notice if the disk fails during the last
                # flush.
                await self._exit.aclose()
        # Do not cancel the lifecycle of a failed replica: it may have to write a marker file, and then ends by itself.
        if replica is None or not replica.fail_stop.failed.done():
            living.cancel()
        await asyncio.wait([living])
        await self._exit.aclose()

    async def wait_ready(self) -> None:
        """Wait until this member has applied all entries committed before its start, and has published its name."""
        await self._lifecycle.ready.wait()

    async def wait_dispensable(self) -> None:
        """Wait until the cluster can spare this member, and no other one restarts. It must be stopped then."""
        votes = self.state in (State.CATCHING_UP, State.SERVING, State.DRAINING)
        if votes and self.replica.components.availability.outage is None:
            restart = self.replica.components.rolling_restart
            await _first_of(restart.wait_until_dispensable(), self.replica.fail_stop.failed)

    async def wait_removed(self) -> None:
        """Wait until this member has been removed from its cluster; it should be stopped then."""
        await self._lifecycle.removed.wait()

    async def wait_failed(self) -> BaseException:
        """Wait until the member fails by itself beyond repair, and return the reason."""
        assert self._running is not None, "call start() first"
        _, living = self._running
        await asyncio.wait([living])
        if living.cancelled():
            # The member has been stopped, and can no longer fail.
            await asyncio.Event().wait()
        return living.result()

    def _open_audit_log(self) -> tuple[ClientInterceptor, PeerHook]:
        """Open the audit log, and return what records the calls at each port.

        Raises:
            StartError: the file cannot be written.
        """
        path = self.config.audit_log
        try:
            file = RotatingFile(path, max_bytes=self.config.audit_log_max_bytes, backups=self.config.audit_log_backups)
        except OSError as error:
            raise StartError(f"--audit-log: cannot write {path}: {error.strerror or error}") from error
        self._exit.callback(file.close)
        worker = WorkerThread("audit")
        self._exit.callback(worker.stop)
        log = AuditLog(file, worker.run, clock=time.time, on_blocked=self._current.follow_audit_log)
        self._exit.push_async_callback(log.close)
        return partial(with_audit, log), partial(with_peer_audit, log=log)
