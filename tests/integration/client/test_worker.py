"""The worker of queues and schedules, with both clients. test_schedule.py has what concerns only schedules."""

import asyncio
import contextlib
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import click
import pytest

from raftkv.client import AsyncClient, Client, JobLost, Refused, codecs
from raftkv.testing import until
from tests.integration.client.programs import started
from tests.integration.client.workers import Hang, for_client
from tests.support.faults.interceptor import Interceptor
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import SLOW_KINDS, serve

LONG = 600
"""A TTL in seconds that outlasts the test."""


@pytest.fixture(scope="module", params=SLOW_KINDS)
def kind(request):
    """Workers send only the requests of claims, which the tests of queues and schedules always send to etcd."""
    return request.param


@pytest.fixture
def queue(keys):
    return keys.queue("q", max_attempts=2, backoff=0)


def dead(queue):
    return [(job.attempts, job.error) for job in queue.jobs("dead")]


@pytest.mark.parametrize("error", [ValueError, SystemExit, KeyboardInterrupt, asyncio.CancelledError, GeneratorExit])
def test_whatever_a_job_raises_fails_only_its_attempt(client, queue, caplog, error):
    seen = []

    def work(job):
        seen.append(job.value)
        if job.value == b"bad":
            raise error("no luck")

    bad = queue.put("bad")
    with queue.start(for_client(client, work), ttl=LONG):
        until(lambda: dead(queue))
        queue.put("good")
        until(lambda: queue.count() == 0)
    assert seen == [b"bad", b"bad", b"good"]
    ((_, text),) = dead(queue)
    assert text.endswith(f"{error.__name__}: no luck")
    name = f"job {bad} of queue 'q'"
    assert caplog.messages == [
        f"attempt 1 of {name} failed: {text}",
        f"{name} is tried again in 0 s: {text}",
        f"attempt 2 of {name} failed: {text}",
        f"gave up {name} after 2 attempts: {text}",
    ]
    assert caplog.records[0].exc_info[0] is error


def test_an_exit_is_retried_after_the_backoff(client, keys):
    queue = keys.queue("q", backoff=timedelta(seconds=LONG))
    queue.put("a")
    with queue.start(for_client(client, lambda job: sys.exit(1)), ttl=LONG):
        until(lambda: list(queue.jobs("delayed")))
    assert [job.attempts for job in queue.jobs()] == [1]


async def cancelled_subtask(job):
    task = asyncio.create_task(asyncio.sleep(LONG))
    task.cancel()
    await task


async def cancel_itself(job):
    asyncio.current_task().cancel()
    await asyncio.sleep(LONG)


async def exit_with_success(job):
    sys.exit(0)


async def swallow_the_cancellation(job):
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(LONG)


async def release_when_cancelled(job):
    async with job:
        await asyncio.sleep(LONG)


async def block_the_loop_and_check(job):
    time.sleep(0.2)
    job.check()


@pytest.mark.parametrize(
    ("function", "limit", "error"),
    [
        (cancelled_subtask, None, "CancelledError"),
        (cancel_itself, None, "CancelledError"),
        (exit_with_success, None, "catch SystemExit in the function, and return"),
        (swallow_the_cancellation, 0.1, "time limit"),
        (release_when_cancelled, 0.1, "time limit"),
        (block_the_loop_and_check, 0.1, "time limit"),
    ],
)
async def test_an_async_job_can_neither_cancel_nor_outrun_its_worker(live, prefix, function, limit, error):
    async with AsyncClient(live, timeout=CALL_SECONDS) as client:
        queue = client.queue(prefix, max_attempts=1)
        async with (
            client.watch(prefix=prefix + ".raftkv-queue/dead/") as deaths,
            queue.start(function, time_limit=limit),
        ):
            for _ in range(2):
                await queue.put("a")
                assert error in (await deaths.next(CALL_SECONDS)).item.value.decode()


def exit_once(number, frame):
    signal.signal(number, signal.SIG_DFL)
    sys.exit(7)


def exit_without_arguments(number, frame):
    del number, frame
    sys.exit(7)


class Exit:
    def __call__(self, *_):
        sys.exit(7)


@pytest.mark.parametrize("handler", [exit_once, exit_without_arguments, Exit(), signal.default_int_handler])
def test_any_signal_handler_can_end_the_program_during_a_job(live, prefix, handler):
    async def main():
        async with AsyncClient(live, timeout=CALL_SECONDS) as client:
            queue = client.queue(prefix, max_attempts=1)
            await queue.put("a")
            async with client.watch(prefix=f"{prefix}.raftkv-queue/dead/") as deaths:
                await queue.start(lambda job: signal.raise_signal(signal.SIGTERM), ttl=LONG)
                await deaths.next(CALL_SECONDS)

    before = signal.signal(signal.SIGTERM, handler)
    try:
        with pytest.raises((SystemExit, KeyboardInterrupt)), asyncio.Runner() as runner:
            runner.run(main())
    finally:
        signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize("source", ["subtask", "signal"])
def test_an_exit_that_ends_the_event_loop_completes_no_job(live, prefix, source):
    async def leave():
        sys.exit(0)

    async def work(job):
        if source == "signal":
            signal.raise_signal(signal.SIGTERM)
        await asyncio.create_task(leave())

    async def main():
        async with AsyncClient(live, timeout=CALL_SECONDS) as client:
            await client.queue(prefix).put("a")
            await client.queue(prefix).start(work, ttl=LONG)
            await asyncio.sleep(CALL_SECONDS)

    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        with pytest.raises(SystemExit), asyncio.Runner() as runner:
            runner.run(main())
    finally:
        signal.signal(signal.SIGTERM, before)
    with Client(live, timeout=CALL_SECONDS) as client:
        assert client.queue(prefix).count() == 1


def exit_in_a_thread(job):
    with ThreadPoolExecutor() as pool:
        pool.submit(sys.exit, 0).result()


def exit_in_a_task(job):
    async def main():
        await asyncio.create_task(exit_with_success(job))

    with asyncio.Runner() as runner:
        runner.run(main())


def exit_in_a_block(job):
    with job:
        sys.exit(0)


@pytest.mark.parametrize(
    ("function", "error"),
    [
        (lambda job: sys.exit(0), None),
        (lambda job: sys.exit(), None),
        (lambda job: click.Command("invoice").main([]), None),
        (exit_in_a_thread, "catch it, and return"),
        (exit_in_a_task, "catch it, and return"),
        (exit_in_a_block, "SystemExit: 0"),
    ],
)
def test_only_its_own_exit_with_status_0_completes_a_blocking_job(live, prefix, function, error):
    with Client(live, timeout=CALL_SECONDS) as client:
        queue = client.queue(prefix, max_attempts=1)
        queue.put("a")
        with queue.start(function, ttl=LONG):
            until(lambda: queue.count() == 0)
        assert [error in text for _, text in dead(queue)] == ([True] if error else [])


@pytest.mark.parametrize("recipe", ["queue", "schedule"])
def test_a_result_outlasts_an_outage_and_its_lease(connect, live, keys, prefix, caplog, recipe):
    with Interceptor(live) as proxy, contextlib.ExitStack() as outage:
        client = connect(proxy.endpoint, timeout=2)
        source = client.namespace(prefix).queue("q") if recipe == "queue" else client.schedule(prefix, every=10**9)
        with Hang(client) as hang, source.start(hang.function, ttl=LONG):
            if recipe == "queue":
                keys.queue("q").put("a")
            else:
                until(keys.schedule("").status)
                keys.schedule("").run_now()
            until(lambda: hang.jobs)
            outage.enter_context(proxy.outage())
            keys.revoke_lease(hang.jobs[0].lease.id)
            hang.end()
            until(lambda: "is not recorded yet" in caplog.text)
            outage.close()
            until(lambda: not any("/jobs/" in item.key for item in keys.scan()))
    assert len(hang.jobs) == 1


async def test_a_result_outlasts_a_blocked_event_loop(live, prefix):
    attempts = []

    async def work(job):
        attempts.append(job.attempt)
        until(lambda: not observer.count(prefix + ".raftkv-queue/owners/"))

    with Client(live, timeout=CALL_SECONDS) as observer:
        observer.queue(prefix).put("a")
        async with AsyncClient(live, timeout=CALL_SECONDS) as client, client.queue(prefix).start(work, ttl=2):
            await asyncio.to_thread(until, lambda: observer.queue(prefix).count() == 0)
    assert attempts == [1]


def test_a_claim_is_renewed_after_its_client_has_lost_trust_in_the_lease(connect, live, keys, prefix, queue):
    queue.put("a")
    with Interceptor(live) as proxy:
        client = connect(proxy.endpoint)
        with client.namespace(prefix).queue("q").start((hang := Hang(client)).function, ttl=LONG), hang:
            until(lambda: hang.jobs)
            hang.jobs[0].lease._validity.until = 0
            until(lambda: proxy.messages["LeaseKeepAlive"] >= 2)
    assert queue.count() == 0


def test_a_function_that_returns_because_its_claim_is_lost_has_not_finished(live, prefix, caplog):
    def work(job):
        job.lease.revoke()
        if not job.lost:
            client.put(prefix + "result", "")

    with Client(live, timeout=CALL_SECONDS) as client:
        queue = client.queue(prefix, max_attempts=1)
        queue.put("a")
        with queue.start(work, ttl=LONG):
            until(lambda: dead(queue))
    assert "call `complete` if the work was finished" in caplog.text


def test_the_end_of_the_event_loop_stops_a_worker_and_its_job(live, prefix, caplog):
    hang = Hang(None)

    async def main():
        client = AsyncClient(live, timeout=CALL_SECONDS)
        await client.queue(prefix).put("a")
        await client.queue(prefix).start(hang.function, ttl=LONG)
        while not hang.jobs:
            await asyncio.sleep(0.01)

    with asyncio.Runner() as runner:
        runner.run(main())
    assert (len(hang.jobs), hang.cancelled) == (1, 1)
    assert "has ended without being closed" in caplog.text


def test_a_time_limit_fails_the_attempt_and_its_writes(client, keys, queue, caplog):
    queue.put("a")
    with Hang(client) as hang, queue.start(hang.function, ttl=LONG, time_limit=timedelta(seconds=0.1)):
        until(lambda: dead(queue) and hang.jobs)
        assert dead(queue) == [(1, "it exceeded its time limit of 0.1 s")]
        assert all(job.lost for job in hang.jobs)
        with pytest.raises(JobLost, match="time limit"):
            keys.put("result", "late", fence=hang.jobs[0])
        assert keys.count("q.raftkv-queue/owners/") == 0
    if isinstance(client, Client):
        assert caplog.text.count("still runs after its time limit") == 1
        until(lambda: caplog.text.count("has ended after its time limit") == 1)
    else:
        assert (hang.cancelled, "still runs" in caplog.text) == (1, False)
    assert len(dead(queue)) == 1


def test_a_blocking_function_that_finishes_after_its_time_limit_completes_its_dead_job(live, prefix):
    with Client(live, timeout=CALL_SECONDS) as client, Hang(client) as hang:
        queue = client.queue(prefix)
        queue.put("a")
        with queue.start(hang.function, ttl=LONG, time_limit=0.1):
            until(lambda: dead(queue))
            hang.end()
            until(lambda: client.count(prefix + ".raftkv-queue/jobs/") == 0)
        assert dead(queue) == []


@pytest.mark.parametrize("noticed", [False, True])
def test_a_time_limit_that_passes_in_an_outage_causes_no_retry(
    connect, live, keys, prefix, queue, caplog, monkeypatch, noticed
):
    monkeypatch.setattr("raftkv.client._core.jobs.RECONNECT_SECONDS", LONG)
    queue.put("a")
    with Interceptor(live) as proxy, contextlib.ExitStack() as outage:
        client = connect(proxy.endpoint)
        remote = client.namespace(prefix).queue("q", backoff=0)
        hang = Hang(client)

        def work(job):
            outage.enter_context(proxy.outage())
            return hang.function(job)

        with remote.start(work, ttl=LONG, time_limit=0.1), hang:
            until(lambda: hang.jobs and "time limit" in caplog.text)
            keys.revoke_lease(hang.jobs[0].lease.id)
            if noticed:
                with pytest.raises(TimeoutError):
                    queue.claim(timeout=0)
            outage.close()
            until(lambda: "gave up" in caplog.text)
            assert (dead(queue), len(hang.jobs)) == ([(1, "it exceeded its time limit of 0.1 s")], 1)
            assert keys.count(prefix="q.raftkv-queue/owners/") == queue.count() == 0


def test_a_worker_that_returns_late_does_not_give_up_a_retried_job(connect, live, keys, prefix, caplog):
    queue = keys.queue("q", max_attempts=1)
    job = queue.put("a")
    with Interceptor(live) as proxy, contextlib.ExitStack() as outage:
        client = connect(proxy.endpoint)
        hang = Hang(client)

        def work(job):
            outage.enter_context(proxy.outage())
            return hang.function(job)

        with client.namespace(prefix).queue("q").start(work, ttl=LONG, time_limit=0.1), hang:
            until(lambda: hang.jobs and "time limit" in caplog.text)
            keys.revoke_lease(hang.jobs[0].lease.id)
            with pytest.raises(TimeoutError):
                queue.claim(timeout=0)
            assert queue.retry(job)
            with queue.claim(ttl=LONG):
                outage.close()
                until(lambda: keys.count(prefix="q.raftkv-queue/idle/"))
    assert dead(queue) == []


def test_a_blocking_job_can_wait_for_its_time_limit(live, prefix):
    answers = []
    with Client(live, timeout=CALL_SECONDS) as client:
        client.queue(prefix).put("a")
        with client.queue(prefix).start(lambda job: answers.append(job.wait_lost()), ttl=LONG, time_limit=0.1):
            until(lambda: answers == [True])


async def test_a_job_that_ignores_its_cancellation_is_left_behind(live, prefix, caplog):
    ended, second = asyncio.Event(), asyncio.Event()

    async def stubborn(job):
        if job.value == b"second":
            second.set()
            return
        try:
            await asyncio.sleep(LONG)
        except asyncio.CancelledError:
            await ended.wait()

    async with AsyncClient(live, timeout=CALL_SECONDS) as client:
        for value in ("first", "second"):
            await client.queue(prefix).put(value)
        async with client.queue(prefix).start(stubborn, time_limit=0.1):
            await second.wait()
            assert "still runs after its time limit" in caplog.text
            ended.set()


def test_blocking_jobs_share_a_thread_that_ends_with_the_worker(live, prefix):
    threads = []
    with Client(live, timeout=CALL_SECONDS) as client:
        queue = client.queue(prefix)
        with queue.start(lambda job: threads.append(threading.current_thread())):
            for value in "ab":
                queue.put(value)
            until(lambda: queue.count() == 0)
        assert threads[0] is threads[1]
        until(lambda: not threads[0].is_alive())


def test_a_function_that_would_never_run_completes_no_job(live, prefix):
    async def asynchronous(job):
        pass

    def generator(job):
        yield

    with Client(live, timeout=CALL_SECONDS) as client:
        queue = client.queue(prefix, max_attempts=1)
        with pytest.raises(TypeError, match="does not yield"):
            queue.start(generator)
        with pytest.raises(ValueError, match="time_limit must be"):
            queue.start(print, time_limit=0)
        queue.put("a")
        with queue.start(asynchronous):
            until(lambda: dead(queue))
        assert "use the client for asyncio" in dead(queue)[0][1]


@pytest.mark.parametrize("closed", ["worker", "client"])
@pytest.mark.parametrize("how", ["close", "block"])
def test_a_stop_waits_for_the_current_job_and_claims_no_other(connect, live, prefix, queue, caplog, closed, how):
    for value in "ab":
        queue.put(value)
    client = connect(live)
    with ThreadPoolExecutor() as pool, Hang(client) as hang:
        worker = client.namespace(prefix).queue("q").start(hang.function, ttl=LONG)
        until(lambda: hang.jobs)
        target = worker if closed == "worker" else client
        stop = pool.submit(target.close) if how == "close" else pool.submit(target.__exit__, None, None, None)
        until(lambda: f"waits for <attempt 1 of job {hang.jobs[0].id}" in caplog.text)
        assert not stop.done()
        hang.end()
        stop.result()
    assert [(job.value, job.attempts) for job in queue.jobs()] == [(b"b", 0)]


def test_a_timeout_ends_the_wait_but_not_the_claim(client, queue, caplog):
    queue.put("a")
    with Hang(client) as hang:
        with queue.start(hang.function, ttl=LONG) as worker:
            until(lambda: hang.jobs)
            worker.close(timeout=0.05)
        assert "no longer waits" in caplog.text
        assert not hang.jobs[0].lost
    worker.close()
    assert queue.count() == 0


def test_a_stop_waits_only_until_the_time_limit(client, queue):
    queue.put("a")
    with Hang(client) as hang:
        with queue.start(hang.function, ttl=LONG, time_limit=1):
            until(lambda: hang.jobs)
        assert len(dead(queue)) == 1


def test_a_stop_gives_up_a_result_after_three_timeouts(connect, live, prefix, queue, caplog):
    queue.put("a")
    with Interceptor(live) as proxy:
        client = connect(proxy.endpoint, timeout=1)
        with Hang(client) as hang:
            worker = client.namespace(prefix).queue("q").start(hang.function, ttl=LONG)
            until(lambda: hang.jobs)
            with proxy.outage():
                began = time.monotonic()
                hang.end()
                worker.close()
    assert time.monotonic() - began > 2.5
    assert "is not recorded, so it may run again" in caplog.text


@pytest.mark.parametrize("when", ["in the block", "during the stop"])
async def test_a_cancellation_ends_an_async_job(live, prefix, caplog, when):
    hang = Hang(None)

    async def serve():
        async with AsyncClient(live, timeout=CALL_SECONDS) as client, client.queue(prefix).start(hang.function):
            await client.queue(prefix).put("a")
            await asyncio.to_thread(until, lambda: hang.jobs)
            if when == "in the block":
                await asyncio.sleep(LONG)

    task = asyncio.create_task(serve())
    await asyncio.to_thread(until, lambda: hang.jobs and (when == "in the block" or "waits for" in caplog.text))
    task.cancel()
    await asyncio.wait([task])
    assert (task.cancelled(), hang.cancelled) == (True, 1)


@pytest.mark.parametrize("closed", ["worker", "client"])
def test_a_job_can_close_its_worker_or_its_client(connect, live, prefix, queue, closed):
    client = connect(live)

    def work(job):
        target = worker if closed == "worker" else client
        return getattr(target, "wrapped", target).close()

    worker = client.namespace(prefix).queue("q").start(work, ttl=LONG)
    queue.put("a")
    until(lambda: queue.count() == 0)


PROGRAM = """
import logging, multiprocessing, os, sys, threading, time
from raftkv.client import Client
logging.basicConfig(stream=sys.stdout, format="%(message)s")
endpoint, name, how = sys.argv[1:]
client, began = Client(endpoint, timeout=60), threading.Event()
def work(job):
    began.set()
    while not client.get(name + "go"):
        time.sleep(0.05)
def start():
    worker = client.queue(name).start(work, ttl=600)
    began.wait()
    return worker
if how == "multiprocessing":
    (child := multiprocessing.get_context("fork").Process(target=start)).start()
    child.join()
    sys.exit(child.exitcode)
worker = start()
if how == "fork":
    if not os.fork():
        worker.close(), client.close(), sys.exit(0)
    assert os.wait()[1] == 0
if how.startswith("Ctrl-C"):
    try:
        with client, worker:
            print("running", flush=True)
            threading.Event().wait()
    except KeyboardInterrupt:
        pass
"""


@pytest.mark.parametrize("how", ["exit", "fork", "multiprocessing", "Ctrl-C", "Ctrl-C twice"])
def test_the_end_of_the_program_waits_for_the_job_until_a_second_interrupt(live, prefix, how):
    with Client(live, timeout=CALL_SECONDS) as client:
        client.queue(prefix).put("a")
        interruptible = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
        with started("-uc", interruptible + PROGRAM, live, prefix, how) as process:
            if how.startswith("Ctrl-C"):
                assert process.stdout.readline() == "running\n"
                process.send_signal(signal.SIGINT)
            assert "waits for <attempt 1" in process.stdout.readline()
            if how == "Ctrl-C twice":
                process.send_signal(signal.SIGINT)
                assert "no longer waits" in process.stdout.readline()
            else:
                client.put(prefix + "go", "")
        assert client.queue(prefix).count() == (how == "Ctrl-C twice")


@pytest.mark.parametrize("recipe", ["queue", "schedule"])
def test_an_idle_worker_sends_nothing_and_ends_at_once(connect, live, keys, prefix, monkeypatch, recipe):
    for side in ("_sync", "_async"):
        monkeypatch.setattr(f"raftkv.client.{side}.recipes.worker.CLOCK_CHECK_SECONDS", LONG)
    with Interceptor(live) as proxy:
        client = connect(proxy.endpoint)
        source = client.queue(prefix) if recipe == "queue" else client.schedule(prefix, every=10**9)
        worker = source.start(for_client(client, print), ttl=LONG)
        until(lambda: proxy.calls["Watch"])
        requests, began = proxy.calls["Txn"], time.monotonic()
        worker.close(timeout=CALL_SECONDS)
        assert time.monotonic() - began < CALL_SECONDS
        assert proxy.calls["Txn"] == requests
    assert keys.count(".raftkv-queue/") == 0


@pytest.mark.parametrize("recipe", ["queue", "schedule"])
def test_a_long_outage_is_logged_once(connect, live, keys, prefix, caplog, monkeypatch, recipe):
    for side in ("_sync", "_async"):
        monkeypatch.setattr(f"raftkv.client.{side}.recipes.worker.OUTAGE_SECONDS", 0)
    with Interceptor(live) as proxy, contextlib.ExitStack() as outage:
        client = connect(proxy.endpoint, timeout=1)
        source = client.queue(prefix + "q") if recipe == "queue" else client.schedule(prefix, every=1)
        if recipe == "queue":
            outage.enter_context(proxy.outage())
        with source.start(for_client(client, lambda job: None), ttl=LONG):
            until(lambda: recipe == "queue" or source.status())
            outage.enter_context(proxy.outage())
            until(lambda: "until the cluster responds" in caplog.text)
            requests = proxy.calls.total()
            until(lambda: proxy.calls.total() > requests + 3)
            assert caplog.text.count("until the cluster responds") == 1
            outage.close()


def test_an_idle_worker_of_a_queue_logs_an_outage(connect, live, keys, prefix, caplog, monkeypatch):
    for side in ("_sync", "_async"):
        monkeypatch.setattr(f"raftkv.client.{side}.recipes.worker.OUTAGE_SECONDS", 0)
        monkeypatch.setattr(f"raftkv.client.{side}.recipes.worker.CLOCK_CHECK_SECONDS", 0.01)
    with Interceptor(live) as proxy:
        client = connect(proxy.endpoint)
        with client.queue(prefix).start(for_client(client, lambda job: None), ttl=LONG):
            until(lambda: proxy.calls["Watch"])
            assert not caplog.text
            with proxy.outage():
                until(lambda: "until the cluster responds" in caplog.text)


def test_the_job_of_a_dead_worker_is_logged(keys, queue, caplog):
    job = queue.put("a")
    keys.revoke_lease(queue.claim(ttl=LONG).lease.id)
    queue.claim(ttl=LONG).complete()
    assert caplog.messages[0].startswith(f"attempt 1 of job {job} of queue 'q' failed: its worker ")


def test_a_lock_does_not_wait_for_a_queue_under_its_name(keys):
    keys.queue("mail/out").put("a")
    with keys.queue("mail/out").claim(ttl=LONG), pytest.raises(Refused, match="blocked by the keys of 'mail/out'"):
        keys.lock("mail", timeout=CALL_SECONDS).acquire()
    with pytest.raises(ValueError, match="reserved"):
        keys.schedule("mail.raftkv-queue/jobs")


def test_a_role_for_one_prefix_is_enough_for_every_recipe(tmp_path):
    with serve("raftkv", tmp_path, flags=["--bcrypt-cost=4"]) as endpoint:
        with Client(endpoint, timeout=CALL_SECONDS) as root:
            for name in ("root", "app"):
                root.auth.add_role(name)
                root.auth.add_user(name, "secret")
                root.auth.grant_role(name, name)
            root.auth.grant_permission("app", "readwrite", prefix="app/")
            root.auth.enable()
        with Client(endpoint, user="app", password="secret", timeout=CALL_SECONDS) as client:
            for keys, name in ((client, "app/a"), (client.namespace("app/", codec=codecs.TEXT), "b")):
                queue, schedule = keys.queue(name), keys.schedule(name, every=10**9)

                def work(job, keys=keys, name=name):
                    with keys.lock(name):
                        pass
                    keys.election(name).campaign("me").release()

                with queue.start(work):
                    queue.put("a")
                    until(lambda queue=queue: queue.count() == 0)
                with schedule.start(work):
                    schedule.run_now()
                    until(lambda schedule=schedule: schedule.status().last_success)
                assert keys is client or not list(keys.keys())
                assert schedule.remove()
