"""The `Host` of a real member: the files, threads, sockets and clocks of the operating system."""

import asyncio
import itertools
import os
import random
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from raftkv import __version__
from raftkv.load.memory import MemoryBudget
from raftkv.load.tasks import BATCH_ITEMS
from raftkv.replica.environment import Environment
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking, WorkerThread, in_thread
from raftkv.replica.runtime.protocols import Volume
from raftkv.server.assembly import assemble, replica_options
from raftkv.server.config import Config
from raftkv.server.datadir.data_dir import member_directory
from raftkv.server.datadir.volume import DataVolume
from raftkv.server.member.backup import Backup
from raftkv.server.member.client_port import ClientPort
from raftkv.server.member.host import Network, OpenData
from raftkv.server.member.peer_network import PeerNetwork
from raftkv.server.member.resource_scope import ResourceScope, completed
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens, parse_auth_token
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system.clocks import BootTime, boot_time
from raftkv.system.disk import Disk, OsDisk
from raftkv.system.histogram import Histogram
from raftkv.system.resources import usable_cores
from raftkv.transport.peer.client import CallUrl, PeerClient
from raftkv.transport.peer.connection import Dialer
from raftkv.transport.peer.resolver import look_up
from raftkv.transport.peer.unary import ConnectionPool
lazy from raftkv.backup.archive import Bucket, open_bucket

PASSWORD_THREADS = 4
READ_THREADS = 4


def make_tokens(config: Config) -> SimpleTokens | JwtTokens:
    """Create the provider of auth tokens for one replica, as --auth-token specifies.

    Raises:
        ValueError: --auth-token is not valid.
    """
    clock = asyncio.get_running_loop().time
    return parse_auth_token(config.auth_token, ttl_seconds=config.auth_token_ttl_seconds, clock=clock, now=time.time)


class SystemHost:
    """Implements `Host`, which documents the attributes and methods."""

    def __init__(
        self,
        config: Config,
        scope: ResourceScope,
        client_port: ClientPort,
        backup: Backup,
        *,
        dial: Dialer,
        memory: MemoryBudget,
        clock: Callable[[], float],
        collect_garbage: Callable[[], None],
    ) -> None:
        """Create the host of one member.

        Args:
            scope: closes the threads and connections that the host opens.
            client_port: serves the clients.
            backup: attached to each new replica.
            dial: connects to the other members.
            clock: returns monotonic seconds, for the replica.
            collect_garbage: called when a replica or a repair has ended.
        """
        self._config = config
        self.memory = memory
        self.max_index_bytes = memory.limits.max_index_bytes
        self._scope = scope
        self._client_port = client_port
        self._backup = backup
        self._clock = clock
        self._dial = dial
        self._rng = random.Random()
        self._flush_seconds = Histogram()
        self._log_disk = OsDisk()
        self._network: PeerNetwork | None = None
        self.disk: Disk = self._log_disk
        self.store_disk: Disk = OsDisk("store")
        self.volume: Volume | None = DataVolume(self.disk, member_directory(os.path.abspath(config.data_dir)))
        self.segment_bytes = SEGMENT_BYTES
        self.batch_keys = BATCH_ITEMS
        self.rng: random.Random = random.SystemRandom()
        self.version = __version__
        self.answer_relayed = client_port.answer_relayed
        self.accept_clients = client_port.accept
        self.collect_garbage = collect_garbage

    async def blocking[T](self, work: Callable[[], T]) -> T:
        worker = WorkerThread("open")
        try:
            return await completed(in_thread(worker.run, work))
        finally:
            worker.stop()

    def boot_time(self) -> BootTime:
        return boot_time()

    def repair_thread(self) -> Blocking:
        return self._thread("repair")

    def caller(self) -> CallUrl:
        connections = ConnectionPool(self._dial)
        self._scope.closing.callback(connections.close)
        return connections.call

    def open_bucket(self, url: str) -> Bucket:
        return open_bucket(url)

    async def look_up(self, name: str) -> list[str]:
        return await look_up(name)

    def assemble(self, data: OpenData) -> tuple[Replica, Network]:
        """Build a replica with real threads and sockets, and attach the continuous backup to it."""
        config, rate = self._config, self._config.snapshot_send_bytes_per_second
        network = self._network = PeerNetwork(
            data.identity,
            data.membership,
            dial=self._dial,
            rng=self._rng,
            snapshot_bytes_per_second=rate,
            memory=self.memory,
        )
        self._scope.closing.callback(self._forget_network)
        options = replace(replica_options(config), tokens=make_tokens(config))
        environment = self._environment(network)
        replica = assemble(data.identity, data.wal, data.contents, data.store, data.membership, environment, options)
        # Attach the archiver here, so that it is closed after the replica, and its last upload has every applied entry.
        self._backup.attach(replica, self._thread)
        return replica, network

    def serve_clients(self, replica: Replica) -> None:
        assert self._network is not None, "assemble() has made the replica"
        self._client_port.serve(replica, self._network, self._log_disk.times, self._flush_seconds)

    def _forget_network(self) -> None:
        self._network = None

    def _environment(self, network: PeerNetwork) -> Environment:
        # Leave half of the cores to the event loop and the log. A lower priority would not do: a thread that is
        # preempted while it holds the interpreter's lock stops the event loop, and a busy machine would starve logins.
        password_threads = max(1, min(PASSWORD_THREADS, usable_cores() // 2))
        return Environment(
            send=network.send,
            peers=PeerClient(self.caller(), network.authenticator.metadata, network.url),
            send_snapshot=network.send_snapshot,
            wal_thread=self._thread("wal"),
            flush_thread=self._timed_thread("flush", self._flush_seconds),
            background_thread=self._thread("background"),
            reclaim_thread=self._thread("reclaim"),
            read_threads=self._threads("read", READ_THREADS),
            auth_threads=self._threads("auth", password_threads),
            auth_thread_count=password_threads,
            rng=self._rng,
            clock=self._clock,
            memory=self.memory,
            scheduler=self._client_port.scheduler,
            volume=self.volume,
            is_connected=network.is_connected,
            set_addresses=network.update,
        )

    def _thread(self, name: str) -> Blocking:
        worker = WorkerThread(name)
        self._scope.closing.callback(worker.stop)
        return worker.run

    def _timed_thread(self, name: str, seconds: Histogram) -> Blocking:
        """Start a thread, and observe how long each of its jobs takes."""
        thread = self._thread(name)
        return lambda work, done: thread(partial(_timed, work, seconds), done)

    def _threads(self, name: str, count: int) -> Blocking:
        """Start several threads that take jobs in rotation."""
        threads = itertools.cycle([self._thread(f"{name}-{number}") for number in range(count)])
        return lambda work, done: next(threads)(work, done)


def _timed(work: Callable[[], None], seconds: Histogram) -> None:
    started = time.perf_counter()
    work()
    seconds.observe(time.perf_counter() - started)
