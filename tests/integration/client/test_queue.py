"""`queue`, with both clients, against raftkv and etcd."""

import asyncio
import contextlib
import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import errors
from raftkv.client import DecodeError, Delete, JobLost, OutcomeUnknown, Put, Refused, codecs, rpcs
from raftkv.client._core.jobs import Record
from raftkv.pb.rpc_pb2 import NOSPACE, AlarmRequest
from raftkv.testing import until
from tests.integration.client.workers import Clock
from tests.support.faults.interceptor import Interceptor
from tests.support.load.idle_workers import MAX_REQUESTS, requests_per_job
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.zygote import raftctl

LONG = 600
"""A TTL in seconds that outlasts the test."""
DAY = 86400
LINE = "q.raftkv-queue/idle/"
FAILURES = {
    "exception": "ZeroDivisionError: no luck",
    "release": "busy",
    "death": "has died",
    "undecodable": "cannot decode",
}
"""The ways in which an attempt can fail, and a part of the error that each records."""


@pytest.fixture
def queue(keys):
    return keys.queue("q", backoff=0)


@pytest.fixture
def clock(monkeypatch):
    return Clock(monkeypatch, 2e9)


@pytest.fixture
def proxy(live):
    with Interceptor(live) as running:
        yield running


@pytest.fixture
def remote(connect, proxy, prefix):
    """The same queue, behind the proxy."""
    return connect(proxy.endpoint).namespace(prefix).queue("q", backoff=0)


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


def test_invalid_arguments_raise_at_once(keys, queue):
    with pytest.raises(ValueError, match="ttl"):
        queue.claim(ttl=0)
    with pytest.raises(TypeError):
        queue.put(None)
    with pytest.raises(ValueError, match="delay must be"):
        queue.put("a", delay=-1)
    with pytest.raises(ValueError, match="no state 'failed'"):
        next(queue.jobs("failed"))
    for limit in ("max_attempts", "backoff", "max_backoff"):
        with pytest.raises(ValueError, match=f"^{limit} must be"):
            keys.queue("q", **{limit: -1})
    with pytest.raises(Refused):
        queue.put(bytes(3 << 20))
    with pytest.raises(TimeoutError, match=r"had no job within 0\.05 s"):
        queue.claim(timeout=0.05)


def fail(keys, job, how):
    """End an attempt in one of the ways of `FAILURES`."""
    if how == "death":
        keys.revoke_lease(job.lease.id)
        return
    with contextlib.suppress(ZeroDivisionError, DecodeError), job:
        if how == "exception":
            raise ZeroDivisionError("no luck")
        if how == "release":
            job.release(error="busy")
        else:
            _ = job.value


def states(queue):
    return [(job.stored, job.state, job.attempts) for job in queue.jobs()]


@pytest.mark.parametrize("how", FAILURES)
def test_a_failing_job_goes_behind_the_others_until_it_is_dead(keys, how):
    queue = keys.namespace(codec=codecs.INTEGER).queue("q", max_attempts=2, backoff=0)
    bad = keys.queue("q").put("bad")
    queue.put(1)
    first = queue.claim(ttl=LONG)
    fail(keys, first, how)
    with queue.claim(ttl=LONG) as good:
        assert good.value == 1
    second = queue.claim(ttl=LONG)
    fail(keys, second, how)
    assert [(job.id, job.attempt) for job in (first, second)] == [(bad, 1), (bad, 2)]
    assert second.token > first.token
    assert (take_all(queue), queue.count(), states(queue)) == ([], 0, [(b"bad", "dead", 2)])
    assert FAILURES[how] in next(queue.jobs("dead")).error


@pytest.mark.parametrize("how", FAILURES)
def test_a_failed_job_is_delayed_by_the_backoff(keys, clock, how):
    queue = keys.namespace(codec=codecs.INTEGER).queue("q", backoff=LONG, max_backoff=3 * LONG)
    keys.queue("q").put("bad")
    for attempt, delay in enumerate((LONG, 2 * LONG, 3 * LONG), 1):
        fail(keys, queue.claim(ttl=LONG, timeout=0), how)
        queue.put(attempt)
        assert (take_all(queue), states(queue)) == ([attempt], [(b"bad", "delayed", attempt)])
        clock.now += delay - 1
        assert take_all(queue) == []
        clock.now += 1


def test_delayed_jobs_need_no_lease_and_take_their_place_at_their_time(keys, queue, clock):
    leases = set(keys.lease_ids())
    for value, delay in (("third", 2.5), ("second", 2), ("never", 1e12), ("first", 0)):
        queue.put(value, delay=delay)
    assert set(keys.lease_ids()) <= leases
    clock.now += 3
    queue.put("fourth")
    assert take_all(queue) == [b"first", b"second", b"third", b"fourth"]


def test_a_worker_with_a_fast_clock_makes_no_job_early_for_others(queue, clock):
    for value in "ab":
        queue.put(value, delay=DAY)
    clock.now += DAY
    queue.claim(ttl=LONG, timeout=0).complete()
    clock.now -= 1
    assert (take_all(queue), queue.count()) == ([], 1)


@pytest.mark.parametrize("how", ["revert", "import"])
def test_a_delayed_job_keeps_its_time_in_a_copy(keys, live, prefix, queue, clock, how):
    def run(*arguments, stdin=b""):
        result = raftctl("--endpoints", live, f"--command-timeout={CALL_SECONDS}s", *arguments, stdin=stdin)
        assert not result.status, result.stderr
        return result.stdout

    queue.put("a", delay=30 * DAY)
    revision, exported = keys.range(prefix="").revision, run("export", prefix)
    keys.delete(prefix="")
    if how == "revert":
        run("revert", prefix, "--prefix", f"--rev={revision}", "--yes", "--max-txn-ops=1")
    else:
        run("import", "--max-txn-ops=1", stdin=exported)
    # A worker would drop a record that it finds before its value.
    assert keys.range(prefix="", sort_by="revision")[0].key.startswith("q.raftkv-queue/jobs/")
    clock.now += 30 * DAY - 1
    assert take_all(queue) == []
    clock.now += 1
    assert take_all(queue) == [b"a"]


@pytest.mark.parametrize("delayed", [1, 2000, pytest.param(100_000, marks=pytest.mark.soak)])
def test_delayed_jobs_cost_an_idle_worker_no_requests(keys, proxy, remote, queue, clock, delayed):
    stored, record = keys.namespace("q.raftkv-queue/"), Record("delayed", time=clock.now, delay=DAY)
    with ThreadPoolExecutor() as pool:
        idle = line_up(pool, keys, remote, timeout=LONG)
        for first in range(0, delayed, 100):
            stored.txn(then=[Put(record.key(str(job)), record.encode()) for job in range(delayed)[first : first + 100]])
        queue.put("soon", delay=1)
        clock.now += 1
        assert idle.result().value == b"soon"
    # The worker reads, joins the line, reads at the due time, and claims.
    assert (proxy.calls["Txn"], proxy.calls["Range"]) == (4, 0)


def test_an_interrupted_worker_returns_its_job_without_a_backoff(keys):
    queue = keys.queue("q", backoff=LONG)
    queue.put("a")
    queue.claim(ttl=LONG).__exit__(KeyboardInterrupt, KeyboardInterrupt(), None)
    assert states(queue) == [(b"a", "waiting", 1)]


def test_jobs_are_listed_by_state_and_dead_ones_are_retried_or_discarded(keys, queue):
    ids = [queue.put(value) for value in "abcd"]
    queue.put("e", delay=LONG)
    for _ in "ab":
        queue.claim(ttl=LONG).reject("invalid")
    with queue.claim(ttl=LONG):
        listed = {
            state: [job.value for job in queue.jobs(state)] for state in ("waiting", "delayed", "running", "dead")
        }
        assert listed == {"waiting": [b"d"], "delayed": [b"e"], "running": [b"c"], "dead": [b"a", b"b"]}
        assert not any(act(job) for act in (queue.retry, queue.discard) for job in ids[2:])
    assert (queue.retry(ids[0]), queue.discard(ids[1]), queue.retry(ids[1])) == (True, True, False)
    assert states(queue) == [(b"d", "waiting", 0), (b"a", "waiting", 0), (b"e", "delayed", 0)]
    assert keys.count("q.raftkv-queue/jobs/") == 3


def test_a_job_stores_its_result_with_another_codec(keys):
    queue, results = keys.namespace(codec=codecs.INTEGER).queue("q"), keys.namespace("results/", codec=codecs.TEXT)
    queue.put(7)
    with queue.claim(ttl=LONG) as job:
        job.complete(then=[Put(results.key("7"), "ok"), Put("last", job.value)])
    assert [(item.key, item.value) for item in keys.scan()] == [("last", b"7"), ("results/7", b"ok")]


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


def test_a_replaced_claim_can_neither_complete_nor_write_nor_release(keys, queue, caplog):
    for value in "abc":
        queue.put(value)
    stale = [queue.claim(ttl=LONG) for _ in range(3)]
    for job in stale:
        keys.revoke_lease(job.lease.id)
    successors = [queue.claim(ttl=LONG) for _ in range(3)]
    with pytest.raises(JobLost), stale[0]:
        pass
    assert "does not count: the job was claimed again" in caplog.text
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


@pytest.mark.parametrize("state", ["running", "waiting", "delayed", "dead", "retried", "reverted"])
def test_a_late_result_counts_until_the_job_is_claimed_again(keys, state):
    attempts = 1 if state in ("dead", "retried") else 2
    queue = keys.queue("q", max_attempts=attempts, backoff=LONG if state == "delayed" else 0)
    queue.put("a")
    late = queue.claim(ttl=LONG)
    queue.put("b")
    keys.revoke_lease(late.lease.id)
    with pytest.raises(JobLost):
        keys.put("fenced", "", fence=late)
    if state == "reverted":
        items = list(keys.scan())
        keys.delete(prefix="")
        keys.txn(then=[Put(item.key, item.value) for item in items])
    elif state != "running":
        # Put "b" ahead of the job's next attempt.
        (waiting,) = keys.scan("q.raftkv-queue/waiting/")
        keys.txn(then=[Delete(waiting.key), Put(waiting.key.replace("waiting/0", "waiting/-"), waiting.value)])
        queue.claim(ttl=LONG).complete()
        assert queue.retry(late.id) if state == "retried" else states(queue) == [(b"a", state, 1)]
    late.complete(then=[Put("result", "")])
    assert set(take_all(queue)) <= {b"b"}
    assert list(keys.keys()) == ["result"]


@pytest.mark.parametrize("sign", ["none", "lost", "check", "wait_lost", "fence"])
def test_a_block_that_has_seen_the_loss_of_its_claim_may_be_unfinished(keys, queue, sign):
    queue.put("a")
    unfinished = pytest.raises(JobLost, match="call `complete` if the work was finished")
    with contextlib.nullcontext() if sign == "none" else unfinished, queue.claim(ttl=LONG) as job:
        job.lease.revoke()
        signs = {"lost": lambda: job.lost, "fence": lambda: keys.put("a", "", fence=job), "none": lambda: repr(job)}
        with contextlib.suppress(JobLost):
            (signs.get(sign) or getattr(job, sign))()
    assert queue.count() == (sign != "none")


def test_an_exit_from_a_block_does_not_complete_the_job(queue):
    queue.put("a")
    with pytest.raises(SystemExit), queue.claim(ttl=LONG):
        raise SystemExit(0)
    assert states(queue) == [(b"a", "waiting", 1)]


def test_a_plain_completion_needs_no_space(client, keys, queue):
    for value in "ab":
        queue.put(value)
    jobs, run = [queue.claim(ttl=LONG) for _ in "ab"], keys.schedule("s", every=1).claim(ttl=LONG)
    alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=client.admin.members()[0].id, alarm=NOSPACE)
    client.call(rpcs.ALARM, alarm)
    try:
        revision = keys.range(prefix="").revision
        with pytest.raises(errors.NoSpace):
            jobs[0].complete(then=[Put("result", "")])
        assert keys.range(prefix="").revision == revision
        jobs[0].complete()
        jobs[1].complete(then=[Delete("order")])
        run.complete()
    finally:
        alarm.action = AlarmRequest.DEACTIVATE
        client.call(rpcs.ALARM, alarm)
    assert (queue.count(), keys.schedule("s").status().current) == (0, None)


def test_a_failed_completion_is_not_repeated_without_its_results(queue):
    queue.put("a")
    with queue.claim(ttl=LONG) as job, pytest.raises(Refused):
        job.complete(then=[Put("result", bytes(3 << 20))])
    assert take_all(queue) == [b"a"]


def test_damaged_jobs_do_not_block_the_queue(keys, queue):
    keys.delete(f"q.raftkv-queue/jobs/{queue.put('deleted')}")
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


def test_an_idle_worker_only_joins_the_line_and_leaves_it(keys, proxy, remote, queue):
    queue.put("other")
    with ThreadPoolExecutor() as pool, queue.claim(ttl=LONG) as other:
        idle = pool.submit(remote.claim, ttl=LONG, timeout=2)
        other.complete()
        with pytest.raises(TimeoutError):
            idle.result()
    assert (proxy.calls["Txn"], proxy.calls["Range"], proxy.calls["LeaseGrant"]) == (2, 0, 1)
    assert keys.count() == 0


@pytest.mark.parametrize("workers", [1, 30])
def test_the_cost_of_a_job_does_not_grow_with_the_idle_workers(live, prefix, workers):
    sent = asyncio.run(requests_per_job(live, prefix, workers, jobs=10))
    assert sum(sent.values()) <= MAX_REQUESTS, sent


def line_up(pool, keys, queue, ttl=LONG, timeout=CALL_SECONDS):
    """Return the future of a claim, once its worker is in the line."""
    with keys.watch(prefix=LINE) as line:
        claim = pool.submit(queue.claim, ttl=ttl, timeout=timeout)
        while line.next(CALL_SECONDS).deleted:
            pass
    return claim


def test_idle_workers_get_jobs_in_the_order_of_their_arrival(keys, queue):
    keys.put(LINE + "copied without its lease", "")
    with ThreadPoolExecutor() as pool:
        claims = [line_up(pool, keys, queue) for _ in range(3)]
        for value in "abc":
            queue.put(value)
        assert [claim.result().value for claim in claims] == [b"a", b"b", b"c"]


def test_a_silent_worker_holds_up_the_line_only_until_its_lease_ends(keys, proxy, remote, queue):
    with ThreadPoolExecutor() as pool:
        silent, second = line_up(pool, keys, remote, ttl=2), line_up(pool, keys, queue)
        with proxy.outage():
            queue.put("a")
            second.result().complete()
        queue.put("b")
        assert silent.result().value == b"b"


def test_a_claim_that_times_out_behind_a_dead_worker_takes_a_waiting_job(keys, proxy, remote, queue):
    keys.put(LINE + "dead", "", ttl=LONG)
    assert remote.count() == 0
    # The job arrives just before the read that only a worker in the line makes.
    proxy.before(LINE.encode(), lambda: proxy.before(LINE.encode(), lambda: queue.put("a")))
    assert remote.claim(ttl=LONG, timeout=2).value == b"a"


@pytest.mark.parametrize("loss", ["lease", "key", "response"])
def test_a_worker_that_has_lost_its_place_still_gets_a_job(keys, proxy, remote, queue, loss):
    with ThreadPoolExecutor() as pool:
        if loss == "response":
            proxy.intercept(LINE.encode(), lambda send: send())
        claims = [line_up(pool, keys, remote) for _ in range(2)]
        for place in keys.range(prefix=LINE):
            if loss == "lease":
                keys.revoke_lease(place.lease)
            elif loss == "key":
                keys.delete(place.key)
        for value in "ab":
            queue.put(value)
        assert sorted((claim.result().value, claim.result().attempt) for claim in claims) == [(b"a", 1), (b"b", 1)]
    assert keys.count(LINE) == 0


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
    stored, delayed = keys.namespace("q.raftkv-queue/"), Record("delayed", delay=1e12)
    for first in range(0, 2000, 25):
        writes = []
        for job in (f"{number:016x}" for number in range(first, first + 25)):
            writes += [Put(f"jobs/{job}", ""), Put(Record().key(job), Record().encode())]
            writes += [Put(delayed.key(job + "-delayed"), delayed.encode())]
        stored.txn(then=writes)
    with pytest.raises(ZeroDivisionError), remote.claim(ttl=LONG):
        raise ZeroDivisionError
    with remote.claim(ttl=LONG) as job:
        assert job.id == f"{1:016x}"
    assert (proxy.calls["Txn"], proxy.calls["Range"]) == (6, 0)
    assert proxy.response_bytes < 15_000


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
    for text in (b"q.raftkv-queue/jobs/", b"q.raftkv-queue/done/"):
        proxy.intercept(text, (lambda send: send()) if arrives else delayed.append)
    with remote.claim(ttl=LONG, timeout=CALL_SECONDS) as job:
        job.complete(then=[Put("result", job.value)])
    for send in delayed:
        with contextlib.suppress(Exception):
            send()
    assert [(item.key, item.version) for item in keys.scan()] == [("result", 1)]


def test_a_claim_without_a_response_costs_the_job_neither_an_attempt_nor_its_place(connect, prefix, proxy, queue):
    for value in "ab":
        queue.put(value)
    proxy.intercept(b"q.raftkv-queue/jobs/", lambda send: send())
    remote = connect(proxy.endpoint).namespace(prefix).queue("q", max_attempts=1)
    with remote.claim(ttl=LONG, timeout=CALL_SECONDS) as job:
        assert (job.value, job.attempt) == (b"a", 1)
    assert states(queue) == [(b"b", "waiting", 0)]


def test_a_plain_completion_without_a_response_succeeds_and_logs_its_doubt(proxy, remote, queue, caplog):
    queue.put("a")
    job = remote.claim(ttl=LONG)
    proxy.intercept(b"q.raftkv-queue/claims/", lambda send: send())
    job.complete()
    assert (queue.count(), "this or another worker has completed the job" in caplog.text) == (0, True)


def test_a_repeated_completion_does_not_deny_the_first_one(keys, proxy, remote, queue):
    queue.put("a")
    job = remote.claim(ttl=LONG)
    proxy.intercept(b"q.raftkv-queue/done/", lambda send: send())
    with pytest.raises(OutcomeUnknown):
        job.complete(then=[Put("result", "1")], timeout=0)
    job.lease.abandon()
    job.complete(then=[Put("result", "1")])
    assert [(item.key, item.version) for item in keys.scan()] == [("result", 1)]


@pytest.mark.parametrize(("finished", "error"), [(False, JobLost), (True, OutcomeUnknown)])
def test_a_completion_without_a_response_takes_no_credit_for_another_worker(
    keys, proxy, remote, queue, finished, error
):
    def replace(_):
        keys.revoke_lease(job.lease.id)
        other = queue.claim(ttl=LONG)
        if finished:
            other.complete()

    queue.put("a")
    job = remote.claim(ttl=LONG)
    proxy.intercept(b"q.raftkv-queue/done/", replace)
    with pytest.raises(error):
        job.complete(then=[Put("result", "1")])
    assert keys.get("result") is None
