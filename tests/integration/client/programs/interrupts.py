"""Programs whose signal handlers raise exceptions, and whose tasks are cancelled."""

import asyncio
import contextlib
import inspect
import itertools
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from types import FrameType
from typing import Any

from raftkv.client import AsyncClient, Client, Put, rpcs
from raftkv.client._process import gates
from tests.integration.client.programs import WAIT_SECONDS, eventually
from tests.integration.client.programs.forks import in_child, use

TTL = 5
RANDOM = random.Random(0)


def _works_in_another_thread(client: Client, prefix: str) -> None:
    thread = threading.Thread(target=use, args=(client, prefix), daemon=True)
    thread.start()
    thread.join(WAIT_SECONDS)
    assert not thread.is_alive()


def in_watch(endpoint: str, prefix: str) -> None:
    """Interrupt the reader of a watch again and again. It still gets every event once."""
    keys = Client(endpoint, timeout=WAIT_SECONDS).namespace(prefix)
    names, watch = [str(number) for number in range(3000)], keys.watch(prefix="")
    for first in range(0, len(names), 100):
        keys.txn(then=[Put(name, "") for name in names[first : first + 100]])
    events: list[Any] = []
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    deadline = time.monotonic() + WAIT_SECONDS
    while len(events) < len(names) and time.monotonic() < deadline:
        with contextlib.suppress(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_REAL, RANDOM.uniform(1e-4, 1e-3))
            events.extend(itertools.islice(watch, len(names) - len(events)))
            signal.setitimer(signal.ITIMER_REAL, 0)
    assert [event.key for event in events] == names


def _operations(client: Client, prefix: str, kept: list[object]) -> list[Callable[[], None]]:
    """Return operations that each use one kind of resource. Locks are added to `kept`, so no finalizer frees them."""
    keys, numbers = client.namespace(prefix), itertools.count()

    def lock() -> None:
        kept.append(shared := keys.lock(f"held/{next(numbers)}", ttl=TTL))
        with shared:
            pass

    def lease() -> None:
        with keys.lease(TTL) as granted:
            keys.put(f"held/{next(numbers)}", "", lease=granted)

    def campaign() -> None:
        with keys.election(f"held/{next(numbers)}", ttl=TTL).campaign("me"):
            pass

    def watch() -> None:
        with keys.watch("watched") as changes:
            changes.wait(0.001)

    def read() -> None:
        keys.get("k")

    def snapshot() -> None:
        for _ in client.call_stream(rpcs.SNAPSHOT, rpcs.SNAPSHOT.request()):
            pass

    def part_of_a_snapshot() -> None:
        chunks = client.call_stream(rpcs.SNAPSHOT, rpcs.SNAPSHOT.request())
        try:
            next(chunks)
            # Let the client fetch the next chunk, so that its thread is waiting when the stream is closed.
            time.sleep(0.01)
        finally:
            chunks.close()

    # The snapshots come first, because the other operations make the store larger.
    return [snapshot, part_of_a_snapshot, lock, lease, campaign, watch, read]


def _enters_or_leaves_a_block(frame: FrameType) -> bool:
    """Return whether a frame is at the first instruction of a method where no Python code can handle an exception."""
    at_entry = frame.f_lineno == frame.f_code.co_firstlineno and "raftkv" in frame.f_code.co_filename
    return at_entry and frame.f_code.co_name in ("__enter__", "__exit__", "kept")


def _leases(client: Client) -> set[int]:
    return {lease.ID for lease in client.call(rpcs.LEASE_LEASES, rpcs.LEASE_LEASES.request()).leases}


def _wait_until_released(client: Client, prefix: str, earlier_leases: set[int]) -> None:
    eventually(lambda: client.count(prefix + "held/") == 0, lambda: list(client.keys(prefix + "held/")))
    eventually(lambda: _leases(client) <= earlier_leases, lambda: _leases(client) - earlier_leases)


def _wait_until_calls_end() -> None:
    """Wait until all calls have ended. An open one would make the clients of a forked child raise `Closed`."""
    eventually(lambda: not any(gate.threads() for gate in gates.ALL), lambda: [gate.calls for gate in gates.ALL])


def at_random(endpoint: str, prefix: str, count: int) -> None:
    """Interrupt each operation `count` times. Keep the exceptions, as a log or a notebook would."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    earlier_leases = _leases(client)
    kept: list[object] = []
    raised: list[BaseException] = []

    def interrupt(_: int, frame: FrameType | None) -> None:
        assert frame is not None
        if not _enters_or_leaves_a_block(frame):
            raised.append(RANDOM.choice((TimeoutError, KeyboardInterrupt))())
            raise raised[-1]

    in_finalizers: list[object] = []
    sys.unraisablehook = lambda report: in_finalizers.append(report.exc_value)
    signal.signal(signal.SIGALRM, interrupt)
    for operation in _operations(client, prefix, kept):
        durations = []
        for _ in range(3):
            begun = time.monotonic()
            operation()
            durations.append(time.monotonic() - begun)
        for _ in range(count):
            before, caught = len(raised), None
            try:
                signal.setitimer(signal.ITIMER_REAL, RANDOM.uniform(1e-6, min(durations)))
                operation()
                signal.setitimer(signal.ITIMER_REAL, 0)
            except (TimeoutError, KeyboardInterrupt) as error:
                caught = error
            assert raised[before:] == [caught] * (caught is not None) or raised[-1] in in_finalizers, operation
        _works_in_another_thread(client, prefix)
    assert len(raised) > count
    assert all(error in raised for error in in_finalizers), in_finalizers
    _wait_until_released(client, prefix, earlier_leases)
    _wait_until_calls_end()
    assert (status := in_child(lambda: use(client, prefix))) == 0, status
    client.close()


def _interrupt_everywhere(
    operation: Callable[[], object],
    matters: Callable[[FrameType, str], bool],
    check: Callable[[], None],
    *,
    has_finalizers: bool = False,
) -> list[BaseException]:
    """Run an operation once for each function call in it, and raise an exception there as a signal handler could.

    Return the exceptions. Their tracebacks keep the interrupted frames alive.

    Args:
        operation: is repeated until a run finishes without an interrupt.
        matters: selects the places to interrupt, by the frame and the event of `sys.setprofile`.
        check: is called after each interrupted run.
        has_finalizers: whether an exception may end in a finalizer, which cannot pass it on to the caller.
    """
    raised: list[BaseException] = []
    in_finalizers: list[object] = []
    sys.unraisablehook = lambda report: in_finalizers.append(report.exc_value)
    own_frame = sys._getframe()
    for place in itertools.count():
        events, caught = itertools.count(), None

        def interrupt(frame: FrameType, event: str, called: Any, place: int = place, events: Any = events) -> None:
            # Python runs signal handlers when a function is entered, and after a function in C has returned, unless
            # that begins a `with` block.
            returned = event == "c_return" and called.__name__ != "__enter__"
            possible = (event == "call" or returned) and frame is not own_frame
            if possible and matters(frame, event) and next(events) == place:
                raised.append(TimeoutError())
                raise raised[-1]

        try:
            sys.setprofile(interrupt)
            operation()
        except TimeoutError as error:
            caught = error
        finally:
            sys.setprofile(None)
        if caught is None and len(raised) == place:
            break
        excused = has_finalizers and raised[place] in in_finalizers
        assert raised[place] is caught or excused, "the exception was swallowed"
        try:
            check()
        except AssertionError as failure:
            raise failure from raised[place]
    sys.unraisablehook = sys.__unraisablehook__
    assert all(error in raised for error in in_finalizers), in_finalizers
    assert len(raised) > 30
    return raised


def in_client(endpoint: str, prefix: str, path: str) -> None:
    """Interrupt each operation at one call in the client after another. A timer would rarely hit most of them."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    earlier_leases = _leases(client)
    kept: list[object] = []

    def matters(frame: FrameType, event: str) -> bool:
        # Leave out the entries of generators, because closing one looks the same. That runs no signal handler.
        if event == "call" and frame.f_code.co_flags & inspect.CO_GENERATOR:
            return False
        module = frame.f_globals.get("__name__", "")
        return module.startswith(("raftkv", "contextlib")) and not _enters_or_leaves_a_block(frame)

    def give_up(*_: int) -> None:
        raise InterruptedError

    def aborted_save() -> None:
        with contextlib.suppress(InterruptedError):
            client.admin.save_snapshot(path, progress=give_up)

    for operation in (*_operations(client, prefix, kept), aborted_save):
        operation()
        kept += _interrupt_everywhere(operation, matters, _wait_until_calls_end, has_finalizers=True)
    _wait_until_released(client, prefix, earlier_leases)
    client.close()


def in_grpc(endpoint: str, prefix: str) -> None:
    """Interrupt a call at every place, also in grpcio. Other threads can still use the channel."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    client.get(prefix)

    def read_in_another_thread() -> None:
        thread = threading.Thread(target=client.get, args=(prefix,), daemon=True)
        thread.start()
        thread.join(WAIT_SECONDS)
        assert not thread.is_alive()

    _interrupt_everywhere(lambda: client.get(prefix), lambda *_: True, read_in_another_thread)
    client.close()


class _CancelledAt:
    """Runs a coroutine, and cancels its task when it waits for the nth time, or when that wait is over."""

    def __init__(self, coroutine: Coroutine[Any, Any, None], nth: int, *, late: bool) -> None:
        self._coroutine, self._nth, self._late = coroutine, nth, late

    def __await__(self) -> Generator[Any]:
        task, error = asyncio.current_task(), None
        assert task is not None
        for wait in itertools.count():
            try:
                future = self._coroutine.send(None) if error is None else self._coroutine.throw(error)
            except StopIteration:
                return
            if wait == self._nth and self._late and future is not None:
                future.add_done_callback(lambda _: task.cancel())
            elif wait == self._nth:
                task.cancel()
            try:
                error = yield future
            except BaseException as thrown:
                error = thrown


def cancelled(endpoint: str, prefix: str) -> None:
    """Cancel each operation at every `await`."""
    asyncio.run(_cancelled(AsyncClient(endpoint, timeout=WAIT_SECONDS), prefix))


async def _cancelled(client: AsyncClient, prefix: str) -> None:
    keys, kept = client.namespace(prefix), list[object]()
    shared = keys.lock("held/lock", ttl=TTL)

    async def lock() -> None:
        async with shared:
            await asyncio.sleep(0)

    async def wait_for_lock() -> None:
        with contextlib.suppress(TimeoutError):
            await keys.lock("taken", ttl=TTL, timeout=0.1).acquire()

    async def lease() -> None:
        async with keys.lease(TTL) as granted:
            await keys.put(f"held/{granted.id}", "", lease=granted)

    async def campaign() -> None:
        async with keys.election(f"held/{len(kept)}", ttl=TTL).campaign("me") as term:
            await term.proclaim("still me")

    async def register() -> None:
        async with keys.register(f"held/{len(kept)}", "", ttl=TTL):
            pass

    async def watch() -> None:
        async with keys.watch("watched") as changes:
            await keys.put("watched", "")
            await changes.next(WAIT_SECONDS)

    async def snapshot() -> None:
        async with contextlib.aclosing(client.call_stream(rpcs.SNAPSHOT, rpcs.SNAPSHOT.request())) as chunks:
            async for _ in chunks:
                pass

    async def attempt(operation: Callable[[], Coroutine[Any, Any, None]], nth: int, *, late: bool) -> bool:
        task = asyncio.ensure_future(_CancelledAt(operation(), nth, late=late))
        kept.append(task)
        await asyncio.wait([task])
        assert task.cancelled() == bool(task.cancelling()), (operation, nth, late, task)
        return task.cancelled() or bool(task.result())

    async with client, keys.lock("taken", ttl=60):
        for operation, late in itertools.product(
            (lock, wait_for_lock, lease, campaign, register, watch, snapshot), (False, True)
        ):
            for nth in itertools.count():
                if not await attempt(operation, nth, late=late):
                    break
            assert nth > 1
        async with asyncio.timeout(WAIT_SECONDS):
            while await keys.count("held/") or await keys.count("taken/") > 1:
                await asyncio.sleep(0.1)
    _wait_until_calls_end()
