"""`queue`, with both clients, against raftkv and etcd."""

import contextlib
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import DecodeError, JobLost, OutcomeUnknown, Put, Refused, codecs
from raftkv.testing import until
from tests.support.interceptor import Interceptor
from tests.support.processes import CALL_SECONDS

LONG = 600
"""A TTL in seconds that outlasts the test."""


@pytest.fixture
def queue(keys):
    return keys.queue("q")


@pytest.fixture
def proxy(live):
    with Interceptor(live) as running:
        yield running


@pytest.fixture
def remote(connect, proxy, prefix):
    """The same queue, behind the proxy."""
    return connect(proxy.endpoint).namespace(prefix).queue("q")


def take_all(queue):
    values = []
    with contextlib.suppress(TimeoutError):
        while True:
            with queue.claim(ttl=LONG, timeout=0) as job:
                values.append(job.value)
    return values


def test_jobs_are_claimed_in_order_and_leave_nothing_behind(keys):
    queue, leases = keys.namespace(codec=codecs.INTEGER).queue("q"), set(keys.lease_ids())
    for number in range(12):
        queue.put(number)
    assert queue.count() == 12
    assert take_all(queue) == list(range(12))
    assert keys.count() == 0
    assert set(keys.lease_ids()) <= leases


def test_invalid_arguments_raise_at_once(queue):
    with pytest.raises(ValueError, match="ttl"):
        queue.claim(ttl=0)
    with pytest.raises(TypeError):
        queue.put(None)
    with pytest.raises(Refused):
        queue.put(bytes(3 << 20))
    with pytest.raises(TimeoutError, match=r"had no job within 0\.05 s"):
        queue.claim(timeout=0.05)


def test_a_job_returns_to_its_place_after_an_exception_or_a_release(queue):
    first, _ = queue.put("a"), queue.put("b")
    with pytest.raises(ZeroDivisionError), queue.claim(ttl=LONG) as failed:
        raise ZeroDivisionError
    with queue.claim(ttl=LONG) as released:
        released.release()
    assert [(job.id, job.attempt) for job in (failed, released)] == [(first, 1), (first, 2)]
    assert released.token > failed.token
    assert take_all(queue) == [b"a", b"b"]


@pytest.mark.parametrize("end", ["close of the client", "last reference"])
def test_an_idle_worker_gets_the_job_of_one_that_has_died(connect, live, prefix, queue, end):
    queue.put("a")
    owner = connect(live)
    job = owner.queue(prefix + "q").claim(ttl=2)
    if end == "last reference":
        del job
        gc.collect()
    else:
        owner.close()
        with pytest.raises(JobLost):
            job.complete()
    with queue.claim(ttl=LONG, timeout=CALL_SECONDS) as again:
        assert (again.value, again.attempt) == (b"a", 2)


def test_a_lost_claim_can_neither_complete_nor_write_nor_release(keys, queue):
    for value in "abc":
        queue.put(value)
    stale = [queue.claim(ttl=LONG) for _ in range(3)]
    for job in stale:
        keys.revoke_lease(job.lease.id)
    successors = [queue.claim(ttl=LONG) for _ in range(3)]
    with pytest.raises(JobLost), stale[0]:
        pass
    with pytest.raises(JobLost):
        keys.put("result", "stale", fence=stale[1])
    stale[2].release()
    assert (queue.count(), take_all(queue)) == (3, [])
    assert not successors[0].wait_lost(0.05)
    keys.put("fenced", "1", fence=successors[0])
    for job in successors:
        job.complete(then=[Put(job.value, "done")])
    assert list(keys.keys()) == ["a", "b", "c", "fenced"]
    with pytest.raises(JobLost):
        successors[0].complete()


def test_a_failed_completion_is_not_repeated_without_its_results(queue):
    queue.put("a")
    with queue.claim(ttl=LONG) as job, pytest.raises(Refused):
        job.complete(then=[Put("result", bytes(3 << 20))])
    assert take_all(queue) == [b"a"]


def test_damaged_jobs_do_not_block_the_queue(keys, queue):
    keys.delete(f"q/jobs/{queue.put('deleted')}")
    queue.put("not a number")
    with keys.namespace(codec=codecs.INTEGER).queue("q").claim(ttl=LONG) as job, pytest.raises(DecodeError):
        _ = job.value
    assert keys.count() == 0


def test_competing_workers_get_each_job_once(queue):
    def work():
        values = []
        while values[-1:] != [b"stop"]:
            with queue.claim(ttl=LONG, timeout=CALL_SECONDS) as job:
                values.append(job.value)
        return [int(value) for value in values[:-1]]

    with ThreadPoolExecutor(12) as pool:
        workers = [pool.submit(work) for _ in range(10)]
        for value in [*map(str, range(30)), *["stop"] * 10]:
            queue.put(value)
        results = [worker.result() for worker in workers]
    assert all(numbers == sorted(numbers) for numbers in results)
    assert sorted(number for numbers in results for number in numbers) == list(range(30))


def test_an_idle_worker_sends_no_requests(proxy, remote, queue):
    queue.put("other")
    with ThreadPoolExecutor() as pool, queue.claim(ttl=LONG) as other:
        idle = pool.submit(remote.claim, ttl=LONG, timeout=1)
        other.complete()
        with pytest.raises(TimeoutError):
            idle.result()
    assert (proxy.calls["Txn"], proxy.calls["Range"], proxy.calls["LeaseGrant"]) == (1, 0, 0)


def test_a_waiting_worker_outlasts_an_outage_with_a_compaction(client, proxy, remote, queue, keys):
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(remote.claim, ttl=LONG, timeout=CALL_SECONDS)
        until(lambda: proxy.calls["Watch"])
        with proxy.outage():
            queue.put("a")
            client.admin.compact(keys.put("other", ""))
        with waiting.result() as job:
            assert job.value == b"a"


def test_a_claim_reads_little_of_a_long_queue(keys, proxy, remote):
    lease = keys.lease(LONG)
    for first in range(0, 2000, 25):
        jobs = [f"{number:016x}" for number in range(first, first + 25)]
        waiting = [Put(f"q/{kind}/{job}-w", "0") for job in jobs for kind in ("jobs", "waiting")]
        running = [Put(f"q/running/{job}-r", "1") for job in jobs]
        keys.txn(then=[*waiting, *running, *(Put(f"q/owners/{job}-r/1", "", lease=lease.id) for job in jobs)])
    with pytest.raises(ZeroDivisionError), remote.claim(ttl=LONG):
        raise ZeroDivisionError
    with remote.claim(ttl=LONG) as job:
        assert job.id == f"{0:016x}-w"
    assert (proxy.calls["Txn"], proxy.calls["Range"]) == (6, 0)
    assert proxy.response_bytes < 10_000
    lease.revoke()


def test_a_put_without_a_response_adds_the_job_once(proxy, remote, queue):
    delayed, completed = [], []
    proxy.intercept(b"stored", lambda send: send())
    proxy.intercept(b"delayed", delayed.append)
    remote.put("stored")
    remote.put("delayed")
    assert take_all(queue) == [b"stored", b"delayed"]
    delayed[0]()
    proxy.intercept(b"completed", lambda send: (send(), completed.extend(take_all(queue))))
    remote.put("completed")
    assert (completed, queue.count()) == ([b"completed"], 0)


def test_a_put_says_so_if_the_evidence_is_compacted(client, keys, proxy, remote, queue):
    proxy.intercept(b"gone", lambda send: (send(), take_all(queue), client.admin.compact(keys.put("other", ""))))
    with pytest.raises(OutcomeUnknown, match="may have been added"):
        remote.put("gone")
    assert queue.count() == 0


@pytest.mark.parametrize("arrives", [True, False])
def test_a_claim_and_a_completion_without_a_response_take_effect_once(keys, proxy, remote, queue, arrives):
    queue.put("a")
    delayed = []
    for text in (b"q/jobs/", b"q/done/"):
        proxy.intercept(text, (lambda send: send()) if arrives else delayed.append)
    with remote.claim(ttl=LONG, timeout=CALL_SECONDS) as job:
        job.complete(then=[Put("result", job.value)])
    for send in delayed:
        with contextlib.suppress(Exception):
            send()
    assert [(item.key, item.version) for item in keys.scan()] == [("result", 1)]


def test_a_repeated_completion_does_not_deny_the_first_one(keys, proxy, remote, queue):
    queue.put("a")
    job = remote.claim(ttl=LONG)
    proxy.intercept(b"q/done/", lambda send: send())
    with pytest.raises(OutcomeUnknown):
        job.complete(then=[Put("result", "1")], timeout=0)
    job.lease.abandon()
    job.complete(then=[Put("result", "1")])
    assert [(item.key, item.version) for item in keys.scan()] == [("result", 1)]


@pytest.mark.parametrize(("finished", "error"), [(False, JobLost), (True, OutcomeUnknown)])
def test_a_completion_without_a_response_takes_no_credit_for_another_worker(
    keys, proxy, remote, queue, finished, error
):
    queue.put("a")
    job = remote.claim(ttl=LONG)
    proxy.intercept(b"q/done/", lambda _: (keys.revoke_lease(job.lease.id), finished and take_all(queue)))
    with pytest.raises(error):
        job.complete(then=[Put("result", "1")])
    assert keys.get("result") is None
