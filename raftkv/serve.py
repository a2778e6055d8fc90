"""The process of a member after its settings are read: log, run the event loop, and wait for signals."""

import asyncio
import contextlib
import gc
import logging
import os
import socket
import sys
import time
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import NoReturn

from raftkv.load.policy import MIN_LIMIT_BYTES
from raftkv.server.config import Config, StartError
from raftkv.server.config.flags import environment_warnings, with_sources
from raftkv.server.config.memory import describe
from raftkv.server.config.tls_settings import tls_warnings
from raftkv.server.member import MemberServer
from raftkv.system import fallbacks, logs, memory, resources, signals, systemd
from raftkv.system.build_info import VERSION

logger = logging.getLogger("raftkv")

NOTIFY_RETRY_SECONDS = 0.2
"""Pause after a notification has not reached systemd."""
YOUNG_OBJECTS = 25_000
"""Growth of the heap, in objects, after which a garbage collection runs. Visiting them takes about 10 ms."""
BUSY_SECONDS = 0.2
IDLE_SECONDS = 5.0
"""Intervals of `_limit_young_objects` on a busy and on an idle member."""


def serve(config: Config, bound: dict[str, socket.socket]) -> int:
    """Run a member until it stops, and return the exit status. `bound` is the result of `bound_in_advance`."""
    try:
        logs.set_up_queued(config.log_level, config.log_format, config.log_outputs)
    except OSError as error:
        problem = f"--log-outputs: cannot write {error.filename}: {(error.strerror or str(error)).lower()}"
        return logs.refuse(with_sources(f"{problem}: choose a file in a writable directory", config.sources))
    try:
        status = _serve(config, bound)
    except Exception:
        # Python's own report would wait for stderr without a time limit.
        status = 1
        problem = f"stopped by a bug: please report it with the log\n{traceback.format_exc().rstrip()}"
        logs.log_to_files(logger, problem)
        logs.say(problem)
    if not logs.flush():
        # A normal exit would wait for the blocked output, in `logging.shutdown`.
        os._exit(status)
    return status


def _serve(config: Config, bound: dict[str, socket.socket]) -> int:
    for warning in (*environment_warnings(os.environ), *config.warnings, *tls_warnings(config)):
        logger.warning(warning)
    for fallback in fallbacks.of_member():
        logger.warning(str(fallback))
    resources.raise_file_limit()
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        return runner.run(_run(_with_memory_limit(config), bound))


def _with_memory_limit(config: Config) -> Config:
    """Fill in the limit of the control group, unless the settings have one, and log what follows from it."""
    limit = config.memory_limit_bytes or memory.limit_bytes() or 0
    config = replace(config, memory_limit_bytes=limit)
    if limit > 0:
        logger.info(describe(limit))
    if 0 < limit < MIN_LIMIT_BYTES:
        logger.warning(
            "the memory limit of %d MiB is too low, so this member may be killed under load: raise it to %d MiB",
            limit >> 20,
            MIN_LIMIT_BYTES >> 20,
        )
    return config


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """Return uvloop's event loop factory if uvloop is installed, and otherwise asyncio's.

    uvloop saves a fifth of the CPU time of a request.
    """
    try:
        from uvloop import new_event_loop
    except ImportError:
        # The default loop of Windows lacks `add_reader`, with which the server accepts connections.
        return asyncio.SelectorEventLoop
    return new_event_loop


async def _run(config: Config, bound: dict[str, socket.socket]) -> int:
    member = MemberServer(config, collect_garbage=_collect_garbage, bound=bound)
    with _stop_event(member) as asked:
        async with _reporting_to_systemd(member):
            return await _start_and_serve(member, config, asked)


async def _start_and_serve(member: MemberServer, config: Config, asked: "asyncio.Future[None]") -> int:
    starting = asyncio.ensure_future(member.start())
    await _first(starting, asked)
    if not starting.done():
        starting.cancel()
        with contextlib.suppress(asyncio.CancelledError, StartError):
            await starting
        return 0
    try:
        starting.result()
    except StartError as error:
        problem = with_sources(str(error), config.sources)
        logs.log_to_files(logger, problem)
        return logs.refuse(problem)
    _tune_interpreter()
    _limit_young_objects(time.process_time())
    logger.info(
        "raftkv %s: member %s (%x) of cluster %x; clients on %s, peers on %s, data in %s",
        VERSION,
        config.name,
        member.identity.member_id,
        member.identity.cluster_id,
        ", ".join(member.client_addresses),
        ", ".join(member.peer_addresses) or "no port",
        os.path.abspath(config.data_dir),
    )
    return await _until_stopped(member, asked)


@contextlib.asynccontextmanager
async def _reporting_to_systemd(member: MemberServer) -> AsyncIterator[None]:
    """Tell systemd what the member is doing, and when it is ready, so that a rolling restart can go on."""
    if not systemd.expects_notifications():
        yield
        return
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    shown: tuple[str, bool] | None = None

    def has_changed() -> bool:
        return (member.activity(), member.is_ready) != shown

    async def report() -> None:
        nonlocal shown
        failing = False
        while True:
            last = ended.done()
            if has_changed():
                activity, ready = member.activity(), member.is_ready
                try:
                    await asyncio.to_thread(systemd.notify, activity, ready=ready)
                    shown, failing = (activity, ready), False
                except OSError as error:
                    if not failing:
                        logger.warning(
                            "cannot notify systemd at NOTIFY_SOCKET=%s: %s", os.environ["NOTIFY_SOCKET"], error
                        )
                    failing = True
            if last:
                return
            due = asyncio.ensure_future(asyncio.sleep(NOTIFY_RETRY_SECONDS) if failing else member.until(has_changed))
            await _first(due, ended)
            due.cancel()

    reporting = asyncio.ensure_future(report())
    try:
        yield
    finally:
        # systemd keeps showing the last status after the exit.
        ended.set_result(None)
        await reporting


def _tune_interpreter() -> None:
    """Tune garbage collection, thread switching and memory allocation.

    These settings affect the whole process, so a member inside a test process does not change them.

    A full garbage collection stops the event loop for as long as it visits all objects: with a million of them, for
    longer than an election timeout. So `_set_aside` exempts survivors from later collections, like the objects that
    exist at the start. The switch interval limits how long a thread that returns from fdatasync waits for the
    interpreter lock.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS, 3, 2)
    if not gc.get_threshold()[2]:
        # This is the incremental collector of some releases of Python 3.14, which skips every second collection.
        gc.set_threshold(YOUNG_OBJECTS // 2)
    gc.callbacks.append(_set_aside)
    sys.setswitchinterval(0.0005)
    # Freeing a large block raises glibc's mmap and trim thresholds (mallopt(3)). Otherwise glibc would return the
    # buffers of a large response to the kernel after each write.
    bytes(4 << 20)


def _limit_young_objects(cpu_seconds: float) -> None:
    """Collect the young generation if it is large, and repeat that. `cpu_seconds` is the CPU time at the last call.

    Python's threshold counts only the net growth. While clients replace their streams, each new object follows a frozen
    one that was freed, so one collection would later visit the objects of all clients. The limit is half of
    `YOUNG_OBJECTS`, because counting the objects visits them too.
    """
    is_busy = time.process_time() - cpu_seconds > BUSY_SECONDS / 10
    if is_busy and _count_young_objects() > YOUNG_OBJECTS // 2:
        gc.collect(1 if gc.get_count()[1] >= gc.get_threshold()[1] else 0)
    pause = BUSY_SECONDS if is_busy else IDLE_SECONDS
    asyncio.get_running_loop().call_later(pause, _limit_young_objects, time.process_time())


def _count_young_objects() -> int:
    # No bytecode may run while the list exists: another thread could not finish a tuple that is in it (bpo-15108).
    return sum(map(len, map(gc.get_objects, [0])))


def _collect_garbage() -> None:
    """Free the objects of a replica or a repair that has ended, including those frozen by `_tune_interpreter`."""
    gc.unfreeze()
    gc.collect()


def _set_aside(phase: str, info: dict[str, int]) -> None:
    """Freeze the survivors of a full collection, and of any that has found hardly any garbage.

    Such a collection means that the heap grows, for example with new clients, whose objects are thus visited only once.
    If there is garbage, the survivors may be calls in progress that will leave cycles too. Freezing would leak them.
    The incremental collector also reports the collections that it skips, after which the young objects remain.
    """
    few = YOUNG_OBJECTS // 100
    if phase == "stop" and (info["generation"] == 2 or (info["collected"] < few and _count_young_objects() < few)):
        gc.freeze()


async def _until_stopped(member: MemberServer, asked: "asyncio.Future[None]") -> int:
    died = asyncio.ensure_future(member.wait_failed())
    removed = asyncio.ensure_future(member.wait_removed())
    await _first(died, asked, removed)
    if died.done():
        _die(member, died.result())
    # Keep watching for a failure, because the disk may also fail during the shutdown.
    stopping = asyncio.ensure_future(member.stop())
    await _first(died, stopping)
    if died.done():
        _die(member, died.result())
    died.cancel()
    stopping.result()
    logger.info("stopped")
    if removed.done():
        who = f"member {member.identity.member_id:x}"
        logs.say(f"{who} has been permanently removed from the cluster; its data can be deleted", logging.WARNING)
    removed.cancel()
    return 0


@contextlib.contextmanager
def _stop_event(member: MemberServer) -> Iterator["asyncio.Future[None]"]:
    """Provide a future that completes on SIGTERM or SIGINT; a second signal ends the process.

    It also completes when the terminal closes, because the member would otherwise keep its ports and data unnoticed.
    After SIGUSR1, it completes when the cluster can spare the member.
    """
    loop = asyncio.get_running_loop()
    asked: asyncio.Future[None] = loop.create_future()

    def stop(name: str) -> None:
        if asked.done():
            logs.flush(0.2)
            os._exit(1)
        logger.info("%s: stopping gracefully; another signal stops the member immediately", name)
        asked.set_result(None)

    async def stop_when_dispensable() -> None:
        await wanted.wait()
        await member.wait_dispensable()
        if not asked.done():
            logger.info("SIGUSR1: the cluster can spare this member, so it stops")
            asked.set_result(None)

    wanted, waiting = asyncio.Event(), loop.create_task(stop_when_dispensable())
    asked.add_done_callback(lambda _: waiting.cancel())
    signals.on_signal(loop, signals.SIGUSR1, wanted.set)
    for number in signals.STOP_REQUESTS:
        signals.on_signal(loop, number, partial(stop, number.name))
    with signals.surviving_hang_up(loop, lambda: None if asked.done() else stop("the terminal has closed")):
        signals.accept_stop()
        yield asked


async def _first(*futures: "asyncio.Future[None] | asyncio.Future[BaseException]") -> None:
    await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)


def _die(member: MemberServer, reason: BaseException) -> NoReturn:
    """End the process immediately: memory may be ahead of the disk, so nothing more may be sent or written."""
    from raftkv.replica.runtime.failures import explain

    bug = f"{str(reason).strip() or type(reason).__name__}. This is a bug: please report it with the log"
    known = str(reason) if isinstance(reason, StartError) else explain(reason, member.identity.member_id)
    try:
        logs.refuse(f"stopped: {known or bug}")
    finally:
        os._exit(1)
