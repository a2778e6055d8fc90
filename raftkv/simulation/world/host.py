"""What a simulated process has instead of an operating system: an event loop, threads, ports and a disk."""

import asyncio
from collections.abc import Callable
from functools import partial

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.load.tasks import BATCH_ITEMS
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Work, in_thread
from raftkv.replica.runtime.protocols import Volume
from raftkv.server.config import Config
from raftkv.server.gateway.json_gateway import Gateway
from raftkv.server.member.gate import ClientGate
from raftkv.server.member.peer_port import PeerPort
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.states import CurrentState, State
from raftkv.server.router import Router
from raftkv.server.rpcs import LOCK_CALLS, URGENT_CALLS
from raftkv.simulation.world.hardware import Hardware
from raftkv.simulation.world.scheduler import SECOND, ProcessLoop
from raftkv.simulation.world.sockets import Server
from raftkv.simulation.world.threads import THREADS, SimulatedThread
from raftkv.system.clocks import BootTime
from raftkv.system.disk import Disk
from raftkv.system.resources import UNLIMITED
from raftkv.transport.grpc import App, Context, Multiplexer

BUDGET_BYTES = 64 << 20
RESERVE_BYTES = 2 << 20
"""The memory of a member with a limit. The reserve has room for about a hundred connections or streams."""


def _limits(small_reserve_bytes: int | None) -> Limits:
    """Return the limits of a process. Those on data follow from a smaller reserve, because stores are tiny."""
    if small_reserve_bytes is None:
        return Limits(UNLIMITED)
    limits = Limits(BUDGET_BYTES, RESERVE_BYTES, limited=True)
    small = Limits(BUDGET_BYTES, small_reserve_bytes, limited=True)
    for name in (
        "window_bytes",
        "page_bytes",
        "min_holding_bytes",
        "min_watch_queues_bytes",
        "log_bytes",
        "submitted_bytes",
    ):
        setattr(limits, name, getattr(small, name))
    return limits


class SimulatedHost:
    """The base of `Process`: the methods of `Host` that neither involve other machines nor check an invariant."""

    def __init__(self, hardware: Hardware, loop: ProcessLoop, config: Config, on_job: Callable[[str], None]) -> None:
        """Create idle threads and closed ports.

        Args:
            hardware: the machine on which the process runs.
            on_job: called with the name of a thread whenever it begins a job.
        """
        self.loop = loop
        self._config = config
        self._scope, self._current = ResourceScope(), CurrentState()
        self.memory = MemoryBudget(_limits(hardware.options.memory_reserve_bytes))
        self.server = Server(loop, self.memory)
        self._threads = [SimulatedThread(hardware, self.loop, name, on_job) for name in THREADS]
        self.loop.executor = partial(in_thread, self._threads[-1].run)
        clients = self.server.ports["client"]
        self._gate = ClientGate(
            config, self._current, clients.load, partial(App, urgent=URGENT_CALLS, locks=LOCK_CALLS, clock=loop.time)
        )
        gateway = Gateway(self._gate.app, max_receive_bytes=config.max_request_bytes)
        clients.app = Multiplexer(self._gate.app, Router({}, gateway=gateway))
        self._serving = asyncio.Event()
        self._peer_port = PeerPort(self.server.ports["peer"], self._scope)

        self.disk: Disk = hardware.disk
        self.store_disk: Disk = hardware.disk
        self.volume: Volume | None = hardware.volume()
        self.segment_bytes = hardware.options.segment_bytes
        self.batch_keys = min(BATCH_ITEMS, hardware.options.large_keys)
        # Simulated stores are tiny, and would otherwise never be compressed while they are loaded.
        self.max_index_bytes = 0
        # Leave the version empty, or every release would change the sizes of entries, and so the runs of all seeds.
        self.version = ""

    @property
    def state(self) -> State:
        """The state of the member."""
        return self._current.state

    @property
    def idle(self) -> bool:
        """Whether no thread has a job."""
        return not any(thread.jobs for thread in self._threads)

    def kill(self, interrupt: Callable[[Work, int], None] = lambda work, operations: None) -> None:
        """Stop immediately. `interrupt` is called with each thread's job in progress."""
        self.loop.kill()
        for thread in self._threads:
            if thread.jobs:
                work, _ = thread.jobs[0]
                interrupt(work, THREADS[thread.name])
                thread.jobs.clear()

    def hold_flushes(self, seconds: float) -> None:
        """Keep flushes from finishing for `seconds` from now, replacing any earlier hold. Other threads continue."""
        self._hold("flush", seconds)

    def hold_log(self, seconds: float) -> None:
        """Keep writes of the log from finishing, as `hold_flushes` does for flushes."""
        self._hold("wal", seconds)

    def _hold(self, thread: str, seconds: float) -> None:
        self._threads[list(THREADS).index(thread)].held_until = self.loop.scheduler.now + int(seconds * SECOND)

    def boot_time(self) -> BootTime:
        return BootTime(self.disk.boot_id() or bytes(16), self.loop.scheduler.now / SECOND)

    async def look_up(self, name: str) -> list[str]:
        return [name]

    def serve_clients(self, replica: Replica) -> None:
        self._scope.closing.push_async_callback(self._gate.detach)
        self._gate.attach(replica.api)
        self._serving.set()

    async def answer_relayed(self, request: bytes, context: Context) -> bytes:
        raise NotImplementedError("simulated clients reach every member directly")

    async def accept_clients(self) -> None:
        pass

    def collect_garbage(self) -> None:
        pass
