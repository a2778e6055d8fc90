"""The commands lock and elect."""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import INT, Command, switch
from raftctl.golang import raw
from raftctl.messages import key_value
from raftctl.printers import Printer
from raftctl.session import FORMATS, session
from raftctl.startup import await_without_limit
from raftkv.client import AsyncClient, AsyncHeldLock, AsyncTerm, ClientError, rpcs
from raftkv.pb import rpc_pb2
from raftkv.system import signals

T = TypeVar("T")
H = TypeVar("H", AsyncHeldLock, AsyncTerm[bytes])

SESSION_TTL = 60
"""TTL in seconds of a candidate, and of a lock whose --ttl is not above 0, as in etcdctl."""
_EXPIRED = "the lock was lost: its lease expired"


@click.command("lock", cls=Command, arguments="NAME [-- COMMAND...]")
@click.option(
    "--ttl", type=INT, default=10, help="Seconds until the lock is released if raftctl is killed.  [default: 10]"
)
def lock(name: str, *command: str, ttl: int) -> None:
    """Acquire a lock, and hold it until interrupted or while COMMAND runs.

    The exit status is that of COMMAND, which has ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment. It receives
    SIGTERM when raftctl is terminated or the lock is lost.

    \b
    Examples:
      raftctl lock /locks/backup
      raftctl lock /locks/backup -- sh -c 'pg_dump shop > shop.sql'
    """
    # With COMMAND, raftctl prints no response of its own, so every format is accepted.
    printer = session().printer(*(FORMATS if command else ()))
    asyncio.run(_lock(session().async_client(), name, command, ttl if ttl > 0 else SESSION_TTL, printer))


async def _lock(client: AsyncClient, name: str, command: Sequence[str], ttl: int, printer: Printer) -> None:
    stop = Stop()
    async with client, _holding(client.lock(os.fsencode(name), ttl=ttl).acquire, stop) as (held, lost):
        if command:
            await _run(command, held, lost, stop)
            return
        response = await client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=raw(held.key)))
        if not response.kvs:
            raise Failure(_EXPIRED)
        # Scripts expect the output of etcdctl, whose locks do not name their owner.
        response.kvs[0].ClearField("value")
        printer.keys(response)
        await first(stop.asked, lost)
        if not stop.asked.is_set():
            raise Failure(_EXPIRED)


@contextlib.asynccontextmanager
async def _holding(acquire: Callable[[], Awaitable[H]], stop: "Stop") -> AsyncIterator[tuple[H, asyncio.Future[bool]]]:
    """Hold a lock or leadership during the block. Yield the holder, and a future for the loss of its lease."""
    holder = await stop.unless(await_without_limit(acquire))
    # As in etcdctl, monitor the lease and not the key, so that a COMMAND that deletes all keys is not terminated.
    lost = asyncio.ensure_future(holder.lease.wait_lost())
    try:
        yield holder, lost
    finally:
        lost.cancel()
        # Ignore a failed release: the lease expires by itself, and the error must not replace the exit status of
        # COMMAND.
        with contextlib.suppress(ClientError):
            await holder.release()


async def _run(command: Sequence[str], held: AsyncHeldLock, lost: asyncio.Future[bool], stop: "Stop") -> None:
    """Run a command, and terminate it if the lock is lost.

    Raises:
        Failure: the lock was lost, or the command failed.
    """
    variables = {"ETCD_LOCK_KEY": os.fsdecode(raw(held.key)), "ETCD_LOCK_REV": str(held.revision)}
    try:
        process = await asyncio.create_subprocess_exec(*command, env=os.environ | variables)
    except FileNotFoundError as error:
        raise Failure(f"{command[0]}: command not found") from error
    except OSError as error:
        raise Failure(f"could not run {command[0]}: {error.strerror}") from error
    ended = asyncio.ensure_future(process.wait())
    await first(ended, stop.terminated, lost)
    if not ended.done():
        with contextlib.suppress(ProcessLookupError):
            process.terminate()
    status = await ended
    if held.lost:
        raise Failure(_EXPIRED)
    if status < 0:
        raise Failure(f"{command[0]} was killed by signal {-status}", 128 - status)
    if status:
        raise Failure(f"{command[0]} exited with status {status}", status)


@click.command("elect", cls=Command, arguments="NAME [VALUE]")
@switch("-l", "--listen", help="Print the current leader and every change, without campaigning.")
def elect(name: str, value: str | None = None, *, listen: bool) -> None:
    """Campaign in a leader election, or observe it.

    When elected, print the key of the candidate, and remain the leader until interrupted. VALUE is what observers see.

    \b
    Examples:
      raftctl elect /elections/scheduler 10.0.0.1
      raftctl elect -l /elections/scheduler
    """
    if value is not None and listen:
        raise Failure("--listen takes no VALUE", BAD_ARGUMENTS)
    printer = session().printer()
    if listen:
        asyncio.run(_observe(session().async_client(), os.fsencode(name), printer))
    elif value is None:
        raise Failure("missing argument VALUE: give one to campaign, or use --listen to observe", BAD_ARGUMENTS)
    else:
        asyncio.run(_campaign(session().async_client(), os.fsencode(name), os.fsencode(value), printer))


async def _campaign(client: AsyncClient, name: bytes, value: bytes, printer: Printer) -> None:
    stop = Stop()
    election = client.election(name, ttl=SESSION_TTL)
    async with client, _holding(lambda: election.campaign(value), stop) as (term, lost):
        response = await client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=raw(term.key)))
        printer.keys(response)
        await first(stop.asked, lost)
        if not stop.asked.is_set():
            raise Failure("leadership was lost: the lease expired")


async def _observe(client: AsyncClient, name: bytes, printer: Printer) -> None:
    stop = Stop()

    async def header() -> rpc_pb2.ResponseHeader:
        request = rpc_pb2.RangeRequest(key=name + b"/", count_only=True)
        return (await client.call(rpcs.RANGE, request)).header

    async def show() -> None:
        await await_without_limit(header)
        async for leader in client.election(name).observe():
            shown = None if session().form == "simple" else await await_without_limit(header)
            printer.keys(rpc_pb2.RangeResponse(header=shown, kvs=[key_value(leader)]))

    async with client:
        with contextlib.suppress(asyncio.CancelledError):
            showing = asyncio.ensure_future(show())
            await first(showing, stop.asked)
            showing.cancel()
            await showing


class Stop:
    """Handles SIGINT, SIGTERM and SIGHUP by setting events. Create it inside the event loop."""

    def __init__(self) -> None:
        self.asked = asyncio.Event()
        """Set by any of the signals."""
        self.terminated = asyncio.Event()
        """Set by SIGTERM and SIGHUP, to terminate COMMAND. Not by SIGINT, which the terminal sends to COMMAND too."""
        loop = asyncio.get_running_loop()
        signals.on_signal(loop, signal.SIGINT, self.asked.set)
        for number in signals.termination_signals():
            signals.on_signal(loop, number, self._terminate)

    def _terminate(self) -> None:
        self.terminated.set()
        self.asked.set()

    async def unless(self, waiting: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine. If a signal arrives first, cancel it and wait for its clean-up.

        Raises:
            Failure: a signal arrived first.
        """
        task = asyncio.ensure_future(waiting)
        await first(task, self.asked)
        if not task.done():
            task.cancel()
            await asyncio.wait((task,))
        if task.cancelled():
            raise Failure("interrupted while waiting")
        return task.result()


async def first(*what: "asyncio.Event | asyncio.Future[Any]") -> None:
    """Wait for the first of several events and futures."""
    events = [asyncio.ensure_future(one.wait()) for one in what if isinstance(one, asyncio.Event)]
    futures = [one for one in what if not isinstance(one, asyncio.Event)]
    try:
        await asyncio.wait((*events, *futures), return_when=asyncio.FIRST_COMPLETED)
    finally:
        for event in events:
            event.cancel()
