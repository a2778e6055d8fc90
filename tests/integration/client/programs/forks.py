"""Programs that fork."""

import asyncio
import contextlib
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator

import grpc

from raftkv.client import AsyncClient, Client, Closed, LeadershipLost, LeaseLost, LockLost, codecs, rpcs
from raftkv.client._process import gates
from raftkv.client._process.threads import are_greenlets
from raftkv.pb import rpc_pb2
from tests.integration.client.programs import WAIT_SECONDS, eventually, raises

REFUSED = 7
"""Exit status of a child whose client raised the documented error."""
PARENT = "belongs to the parent process"
TTL = 4


def wait(pid: int) -> int:
    """Return the exit status of a child. One that hangs prints its stacks."""
    deadline = time.monotonic() + WAIT_SECONDS
    while (ended := os.waitpid(pid, os.WNOHANG))[0] == 0:
        if time.monotonic() > deadline:
            os.kill(pid, signal.SIGABRT)
        time.sleep(0.002)
    return os.waitstatus_to_exitcode(ended[1])


def in_child(function: Callable[[], object]) -> int:
    """Run a function in a child process, and return the exit status."""
    if pid := os.fork():
        return wait(pid)
    try:
        function()
    except BaseException as error:
        if isinstance(error, Closed) and "'spawn'" in str(error):
            os._exit(REFUSED)
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def use(client: Client, prefix: str) -> None:
    """Use calls and both shared streams."""
    keys = client.namespace(f"{prefix}{os.getpid()}/")
    with keys.watch("k") as watch, keys.lease(60) as lease:
        revision = keys.put("k", "v", lease=lease)
        assert watch.next(WAIT_SECONDS).revision == revision


@contextlib.contextmanager
def repeating(*functions: Callable[[], object]) -> Iterator[None]:
    """Call each function again and again in a thread of its own. An exception is printed, which fails the test."""
    running, parent = [True], os.getpid()

    def repeat(function: Callable[[], object]) -> None:
        try:
            while running and os.getpid() == parent:
                function()
        finally:
            # Under gevent, the thread also exists in the child.
            if os.getpid() != parent:
                time.sleep(10 * WAIT_SECONDS)

    threads = [threading.Thread(target=repeat, args=(function,), daemon=True) for function in functions]
    for thread in threads:
        thread.start()
    yield
    running.clear()
    for thread in threads:
        thread.join()


def handles(endpoint: str, prefix: str) -> None:
    """The child leaves all blocks and exits normally. That releases nothing."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    keys = client.namespace(prefix)
    lock, term = keys.lock("lock", ttl=60), keys.election("election", ttl=60).campaign("parent")
    child = -1
    with (
        keys.lease(60) as lease,
        keys.watch("k") as watch,
        keys.mirror("") as mirror,
        keys.register("r", "", ttl=60),
        contextlib.suppress(LockLost),
        lock as held,
    ):
        keys.put("k", "before", lease=lease)
        if child := os.fork():
            assert wait(child) == 0
            assert [watch.next(WAIT_SECONDS).value for _ in range(2)] == [b"before", b"child"]
            keys.put("k", "after", lease=lease, fence=held)
            assert watch.next(WAIT_SECONDS).value == b"after"
            term.proclaim("still the parent")
            mirror.catch_up()
            assert mirror["k"] == b"after"
            assert mirror["r"] == b""
            print("the parent goes on")
        else:
            for kind, action in (
                (LeaseLost, lease.renew),
                (LeaseLost, lambda: keys.put("k", "never", lease=lease)),
                (Closed, lease.revoke),
                (LockLost, held.check),
                (LockLost, lambda: keys.put("k", "never", fence=held)),
                (LeadershipLost, lambda: term.proclaim("never")),
                (Closed, term.release),
                (Closed, lambda: next(watch)),
            ):
                with raises(kind, PARENT):
                    action()
            assert lease.wait_lost()
            assert held.wait_lost()
            with raises(TimeoutError):
                keys.lock("lock", timeout=0).acquire()
            keys.put("k", "child")
            assert (mirror["k"], mirror.problem) == (b"child", None)
            use(client, prefix)
    if not child:
        client.close()


def reading(endpoint: str, prefix: str) -> None:
    """Another thread waits for an event during the fork."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    watch, revisions = client.watch(prefix), []
    reader = threading.Thread(target=lambda: revisions.append(watch.next(WAIT_SECONDS).revision), daemon=True)
    reader.start()
    eventually(lambda: watch._reader is reader, lambda: "the reader does not wait")

    def inherited() -> None:
        with raises(Closed, PARENT):
            watch.next()

    assert in_child(inherited) == 0
    revision = client.put(prefix, "")
    reader.join()
    assert revisions == [revision]


def orphan(endpoint: str, prefix: str) -> None:
    """The lease of a parent that has given it up expires, although a child lives in its block."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    with client.lease(TTL) as lease:
        client.put(prefix, "", lease=lease)
        if child := os.fork():
            lease.abandon()
            assert wait(child) == 0
        else:
            # The child has a stream for renewals too.
            with client.lease(TTL):
                eventually(lambda: client.get(prefix) is None, lambda: "the child renews the lease")
            os._exit(0)


_inherited: list[Client] = []


def _count(key: str) -> int:
    counters = _inherited[0].namespace(codec=codecs.INTEGER)
    with counters.lock(key + "-lock", ttl=60):
        return counters.update(key, lambda number: number + 1, default=0)


def pool(endpoint: str, prefix: str) -> None:
    """Workers use an inherited client, also those that the pool's own thread forks later."""
    _inherited.append(client := Client(endpoint, timeout=WAIT_SECONDS))
    context = multiprocessing.get_context("fork")
    with client.watch(prefix) as watch, context.Pool(3, maxtasksperchild=1) as workers:
        assert sorted(workers.map(_count, [prefix] * 6, 1)) == [1, 2, 3, 4, 5, 6]
        assert [watch.next(WAIT_SECONDS).value for _ in range(6)] == [b"1", b"2", b"3", b"4", b"5", b"6"]
    lock = client.lock(prefix + "shared", ttl=60)

    def acquire() -> None:
        with lock:
            assert in_child(lambda: use(client, prefix)) == 0

    with lock:
        process = context.Process(target=acquire)
        process.start()
        eventually(lambda: client.count(prefix + "shared/") == 2, lambda: "the child does not wait for the lock")
    process.join()
    assert process.exitcode == 0


def busy(endpoint: str, prefix: str, count: int) -> None:
    """Fork while other threads write, read, watch and fork. Print the exit statuses of the children."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    written, statuses = [client.put(prefix, "")], Counter[int]()

    def fork() -> None:
        statuses.update([in_child(lambda: use(client, prefix))])

    # Greenlets that fork at the same time would go on in each other's children.
    forking = [] if are_greenlets() else [fork]

    def write() -> None:
        written.append(client.put(prefix, ""))

    with client.lease(TTL) as lease, client.watch(prefix) as watch:
        with repeating(write, lambda: client.get(prefix), lambda: use(client, prefix), *forking):
            while statuses.total() < count:
                fork()
        assert [watch.next(WAIT_SECONDS).revision for _ in written[1:]] == written[1:]
        lease.check()
    item = client.get(prefix)
    assert item is not None
    assert item.version == len(written)
    assert set(statuses) <= {0, REFUSED}, statuses
    assert statuses[0], statuses
    print(dict(statuses))


def storm(endpoint: str, prefix: str) -> None:
    """Fork without a pause for longer than a lease lasts."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    with client.lock(prefix, ttl=TTL):
        until = time.monotonic() + TTL + 1
        while time.monotonic() < until:
            if not os.fork():
                os._exit(0)
            os.wait()


def in_handler(endpoint: str, prefix: str, count: int) -> None:
    """Fork in a signal handler that interrupts writes. Print the exit statuses of the children."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    statuses, writes = Counter[int](), 0

    def fork(*_: object) -> None:
        statuses.update([in_child(lambda: use(client, prefix))])
        if statuses.total() < count:
            signal.setitimer(signal.ITIMER_REAL, 0.01)

    signal.signal(signal.SIGALRM, fork)
    with client.lease(60) as lease:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        while statuses.total() < count:
            client.put(prefix, "", lease=lease)
            writes += 1
            time.sleep(0.001)
        item = client.get(prefix)
    assert item is not None
    assert item.version == writes
    assert set(statuses) <= {0, REFUSED}, statuses
    print(dict(statuses))


def frozen(endpoint: str, prefix: str, member: int) -> None:
    """A read that waits for a member does not keep a child from working, but a write does. Both succeed."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    client.put(prefix, "")

    def resume_and_use() -> None:
        os.kill(member, signal.SIGCONT)
        use(client, prefix)

    for gate, call, status in (
        (gates.READS, lambda: client.get(prefix), 0),
        (gates.WRITES, lambda: client.put(prefix, ""), REFUSED),
    ):
        os.kill(member, signal.SIGSTOP)
        with repeating(call):
            eventually(gate.threads, lambda: "the call has not begun")
            assert in_child(resume_and_use) == status
    assert in_child(resume_and_use) == 0


def undisturbed(endpoint: str, prefix: str) -> None:
    """Forks do not wait unless a client has a connection, and `subprocess` does not close connections."""

    def never(_: float) -> None:
        raise AssertionError("the fork has waited")

    def fork_without_waiting() -> None:
        sleep, time.sleep = time.sleep, never  # type: ignore[assignment]
        if not (child := os.fork()):
            os._exit(0)
        time.sleep = sleep
        assert wait(child) == 0

    def sockets() -> set[str]:
        with os.scandir("/proc/self/fd") as entries:
            return {target for entry in entries if (target := os.readlink(entry)).startswith("socket:")}

    client = Client(endpoint, timeout=WAIT_SECONDS)
    fork_without_waiting()
    client.put(prefix, "")
    before = sockets()
    subprocess.run([sys.executable, "-S", "-c", ""], check=True)
    assert sockets() == before
    assert in_child(lambda: None) == 0
    assert sockets() < before
    fork_without_waiting()
    client.close()

    def stays_closed() -> None:
        with raises(Closed, "the client is closed"):
            client.get(prefix)

    assert in_child(stays_closed) == 0


def foreign(endpoint: str, prefix: str, count: int) -> None:
    """Another library keeps grpcio running."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    with grpc.insecure_channel(endpoint) as channel, client.lease(60) as lease:
        for _ in range(count):
            channel.unary_unary(rpcs.PROBE.path, None, None)(b"", timeout=WAIT_SECONDS)
            client.put(prefix, "", lease=lease)
            assert in_child(lambda: use(client, prefix)) == 0


async def use_async(client: AsyncClient, prefix: str) -> None:
    """Use calls and both shared streams, and let a call fail."""
    keys = client.namespace(f"{prefix}{os.getpid()}/")
    async with keys.watch("k") as watch, keys.lease(60) as lease:
        revision = await keys.put("k", "v", lease=lease)
        assert (await watch.next(WAIT_SECONDS)).revision == revision
    with raises(Exception, "future revision"):
        await client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=b"k", revision=1 << 60))


def asynchronous(endpoint: str, prefix: str) -> None:
    """An `AsyncClient` works in the child unless its own event loop forks while it has a stream or a call."""
    unused, closed, idle, streaming = (AsyncClient(endpoint, timeout=WAIT_SECONDS) for _ in range(4))

    def child_uses(client: AsyncClient) -> int:
        return in_child(lambda: asyncio.run(use_async(client, prefix)))

    async def use_and_close() -> None:
        async with closed, closed.watch(prefix):
            await use_async(closed, prefix)

    async def fork_when_idle() -> None:
        for _ in range(2):
            await idle.put(prefix, "")
            assert child_uses(idle) == 0
        await use_async(idle, prefix)

    async def fork_with_streams() -> None:
        async with streaming.watch(prefix) as watch, streaming.lease(60) as lease:
            assert child_uses(streaming) == child_uses(unused) == REFUSED
            assert in_child(lambda: use(Client(endpoint, timeout=WAIT_SECONDS), prefix)) == 0
            # These children must not crash, although they do not use gRPC.
            for _ in range(8):
                assert await streaming.put(prefix, "") == (await watch.next(WAIT_SECONDS)).revision
                assert in_child(lambda: time.sleep(0.2)) == 0
            assert await asyncio.to_thread(child_uses, unused) == 0

            def inherited() -> None:
                with raises(LeaseLost, PARENT):
                    lease.check()
                with raises(Closed, PARENT):
                    asyncio.run(watch.next())

            assert in_child(inherited) == 0
            revision = await streaming.put(prefix, "", lease=lease)
            assert (await watch.next(WAIT_SECONDS)).revision == revision

    assert child_uses(unused) == 0
    asyncio.run(use_and_close())
    assert child_uses(unused) == 0
    asyncio.run(fork_when_idle())
    assert child_uses(idle) == 0
    asyncio.run(fork_with_streams())
