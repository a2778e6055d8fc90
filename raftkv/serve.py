"""The process of a member after its settings are read: log, run the event loop, and wait for signals."""

import asyncio
import contextlib
import logging
import os
import socket
import time
import traceback
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import NoReturn

from raftkv.load.policy import MIN_LIMIT_BYTES
from raftkv.server.config import Config, StartError
from raftkv.server.config.flags import environment_warnings, with_sources
from raftkv.server.config.memory import describe
from raftkv.server.config.tls_settings import tls_warnings
from raftkv.server.member import MemberServer
from raftkv.server.member.activity import reporting_to_systemd
from raftkv.system import garbage, logs, memory, resources, signals
from raftkv.system.build_info import VERSION
from raftkv.system.event_loops import new_event_loop
lazy from raftkv.replica.runtime.failures import explain

logger = logging.getLogger("raftkv")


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
    resources.raise_file_limit()
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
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


async def _run(config: Config, bound: dict[str, socket.socket]) -> int:
    member = MemberServer(config, collect_garbage=garbage.collect_all, bound=bound)
    with _stop_event(member) as asked:
        async with reporting_to_systemd(lambda: (member.activity(), member.is_ready), member.until):
            return await _start_and_serve(member, config, asked)


async def _start_and_serve(member: MemberServer, config: Config, asked: asyncio.Future[None]) -> int:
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
    garbage.tune_interpreter()
    garbage.limit_young_objects(asyncio.get_running_loop(), time.process_time())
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


async def _until_stopped(member: MemberServer, asked: asyncio.Future[None]) -> int:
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
def _stop_event(member: MemberServer) -> Iterator[asyncio.Future[None]]:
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


async def _first(*futures: asyncio.Future[None] | asyncio.Future[BaseException]) -> None:
    await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)


def _die(member: MemberServer, reason: BaseException) -> NoReturn:
    """End the process immediately: memory may be ahead of the disk, so nothing more may be sent or written."""
    bug = f"{str(reason).strip() or type(reason).__name__}. This is a bug: please report it with the log"
    known = str(reason) if isinstance(reason, StartError) else explain(reason, member.identity.member_id)
    try:
        logs.refuse(f"stopped: {known or bug}")
    finally:
        os._exit(1)
