"""What a member samples and logs as calls end, and what Top makes of it. The clock and the seeds are fixed."""

import json
import random
import statistics
import tracemalloc
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.members_pb2 import Activity, TopRequest, TopResponse
from raftkv.protocol.caller import Caller
from raftkv.protocol.status import Code, StatusError
from raftkv.server.api import top
from raftkv.server.api.services import method_kinds
from raftkv.server.interceptors.audit_fields import request_type
from raftkv.server.interceptors.call_ends import CallObserver
from raftkv.server.interceptors.drain import Drained
from raftkv.server.interceptors.samples import MAX_PERIODS, PERIOD_SAMPLES, Sampler, Samples
from raftkv.server.rpcs import RPCS
from raftkv.store.mvcc.txn import SUCCEEDED
from raftkv.store.watch.stream import Watcher, WatchStream
from raftkv.system.log_limit import BURST_LINES, LogLimit
from raftkv.system.logs import JsonFormatter, TextFormatter
from raftkv.transport.grpc import Context, Method
from raftkv.transport.grpc.call import UnaryResult
from raftkv.transport.grpc.cancellation import deadline_exceeded
from tests.support.builders.filled_messages import fill
from tests.support.line_counts import counting_lines
from tests.support.replica.controlled import follower
from tests.support.serving import call_context

KINDS = {path: kind for path, kind in method_kinds().items() if RPCS[path].audited}
OK = [b"header", SUCCEEDED]
COMPARE_FAILED = [b"header", b""]
GET = pb.RangeRequest(key=b"k")
LARGE = 1 << 22
"""Bytes of a response that is certain to be sampled."""


def client(host: str = "10.0.0.1", user: str = "") -> Context:
    context = call_context(client=(host, 1234))
    context.caller = Caller(user) if user else None
    return context


class Member:
    """The observers of all methods, with a clock that the test moves."""

    def __init__(self, seed: int = 0) -> None:
        self.now = 1000.0
        self.samples = Samples(lambda: self.now, seed)
        self.streams: dict[WatchStream, Context] = {}
        handler: Any = print
        shared: Any = {"log_limit": LogLimit(clock=lambda: self.now), "on_error": lambda *_: None}
        self._observers = {
            path.rpartition("/")[2]: CallObserver(
                path, Method(kind, handler), self.samples, 0.1, lambda: 0.15, **shared
            )
            for path, kind in KINDS.items()
        }

    def call(
        self,
        method: str,
        request: Message | bytes,
        result: UnaryResult = OK,
        context: Context | None = None,
        *,
        size: int = 0,
        took: float = 0.0,
        writes: bool = False,
    ) -> None:
        context = context or client()
        context.message = request if isinstance(request, bytes) else request.SerializeToString()
        context.phases.arrived, context.writes = self.now - took, writes or method == "Put"
        self._observers[method].ended(context, result, size)

    def top(self, seconds: float = 0.0, until: float = 0.0) -> TopResponse:
        request = TopRequest(seconds=seconds, until_seconds=until)
        return TopResponse.FromString(b"".join(finish(top.report(self.samples, self.streams, request))))

    def totals(self, measure: int, by: str = "key") -> dict[Any, float]:
        return totals(self.top(), measure, by)


def totals(response: TopResponse, measure: int, by: str) -> dict[Any, float]:
    found: dict[Any, float] = {}
    for one in response.activities:
        if one.measure == measure:
            found[getattr(one, by)] = found.get(getattr(one, by), 0.0) + one.amount
    return found


def put(key: bytes, size: int = 0) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=bytes(size)))


def logged(caplog: pytest.LogCaptureFixture) -> list[dict[str, Any]]:
    return [{"msg": record.msg, **vars(record)["fields"]} for record in caplog.records]


# Samples


def estimate(sampler: Sampler, since: float, label: bytes) -> float:
    return sum(amount for period in sampler.estimates(since) for one, amount in period if one == label)


def test_estimates_are_unbiased_for_small_and_large_calls_in_merged_periods() -> None:
    amounts = {b"small": 10, b"large": 1000}
    ratios: dict[bytes, list[float]] = {label: [] for label in amounts}
    for seed in range(40):
        sampler = Sampler(random.Random(seed))
        for call in range(8000):
            label = b"small" if call % 40 else b"large"
            if sampler.is_due(call / 20, amounts[label]):
                sampler.add(call / 20, amounts[label], label)
        ratios[b"small"].append(estimate(sampler, 0, b"small") / 78_000)
        ratios[b"large"].append(estimate(sampler, 0, b"large") / 200_000)
    assert [statistics.mean(found) for found in ratios.values()] == pytest.approx([1, 1], abs=0.02)


def test_the_last_minute_is_precise_and_the_hour_is_covered_after_a_long_run() -> None:
    sampler, end = Sampler(random.Random(1)), 3 * 3600
    for call in range(end * 20):
        if sampler.is_due(call / 20, 1):
            sampler.add(call / 20, 1, b"old" if call < 3600 * 20 else b"new")
    for seconds in (10, 60, 600, 3600):
        assert estimate(sampler, end - seconds, b"new") == pytest.approx(20 * seconds, rel=0.15)
    assert sum(map(len, sampler.estimates(end - 60))) >= 3 * PERIOD_SAMPLES
    assert not estimate(sampler, 0, b"old")


def test_a_call_after_a_burst_is_kept_and_only_the_requested_period_is_reported() -> None:
    member, context = Member(), client()
    for _ in range(5000):
        member.call("Range", GET, OK, context, size=1 << 20)
    member.now += 100
    member.call("Range", pb.RangeRequest(key=b"later"), size=7 * LARGE)
    assert totals(member.top(60), Activity.READ_BYTES, "key") == {b"later": 7 * LARGE}
    assert [member.top(seconds).seconds for seconds in (60, 0, 1e9)] == [60, 100, 100]
    member.now += 3601
    assert member.top(1e9) == TopResponse(seconds=3600)


def test_a_burst_40_minutes_ago_leads_in_its_own_period() -> None:
    member, get, steady, burst = Member(), GET.SerializeToString(), client("steady"), client("burst")
    for second in range(3600):
        member.now += 1
        for context in [steady] * 5 + [burst] * 50 * (1140 <= second < 1200):
            member.call("Range", get, OK, context)
    hour, then = (totals(member.top(*ages), Activity.CALLS, "host") for ages in ((3600, 0), (42 * 60, 39 * 60)))
    assert hour["steady"] > hour["burst"]
    # Old periods have few samples: the standard deviations are about 260 and 420.
    assert then == {"steady": pytest.approx(900, abs=750), "burst": pytest.approx(3000, abs=1200)}
    assert [member.top(*ages).seconds for ages in ((120, 20), (20, 120))] == [100, 0]


def test_few_small_gets_are_sampled_even_at_a_low_rate_but_their_estimate_is_unbiased() -> None:
    member, context, get, count, total = Member(), client(), GET.SerializeToString(), 0, 0.0
    for _ in range(100):
        for _ in range(1000):
            member.now += 0.1
            member.call("Range", get, OK, context, size=500)
        amounts = [amount for period in member.samples.read_bytes.estimates(member.now - 99.95) for _, amount in period]
        count, total = count + len(amounts), total + sum(amounts)
    assert count < 1000
    assert sum(map(len, member.samples.calls.estimates(member.now - 100))) < 50
    assert total == pytest.approx(100_000 * 500, rel=0.1)


def test_each_of_five_culprits_is_first_among_100_calm_hosts() -> None:
    """For a minute, each culprit causes a sixth of its measure, and gets are most of the calls."""
    value, large = (put(b"/k", size).request_put.SerializeToString() for size in (100, 40_000))
    get, calm = GET.SerializeToString(), [client(f"10.0.0.{number}") for number in range(100)]
    culprits = {Activity.WRITES: "writer", Activity.WRITTEN_BYTES: "filler", Activity.READ_BYTES: "lister"}
    culprits |= {Activity.GRANTS: "leaker", Activity.FAILURES: "failer"}
    writer, filler, lister, leaker, failer = map(client, culprits.values())
    denied = errors.PermissionDenied()
    calls: list[tuple[str, bytes, UnaryResult, Context, int]] = [("Put", large, OK, filler, 0)]
    for contexts in (calm, [writer] * 20):
        calls += [("Put", value, OK, one, 0) for one in contexts] * 15
    calls += [("Range", get, OK, one, 200) for one in calm] * 60 + [("Range", get, OK, lister, 120_000)] * 2
    calls += [("LeaseGrant", b"", OK, one, 0) for one in calm + [leaker] * 20]
    calls += [("Range", get, denied, one, 0) for one in calm + [failer] * 20]
    firsts: Counter[str] = Counter()
    for seed in range(20):
        member = Member(seed)
        for method, request, result, context, size in random.Random(seed).sample(calls, len(calls)):
            member.now += 60 / len(calls)
            member.call(method, request, result, context, size=size)
        response = member.top(60)
        for measure, host in culprits.items():
            hosts = totals(response, measure, "host")
            firsts[host] += max(hosts, key=hosts.__getitem__) == host
    assert min(firsts.values()) >= 19, firsts


def test_samples_take_less_than_4_mib_however_many_and_long_the_names_are() -> None:
    member, denied = Member(), errors.PermissionDenied()
    # Sampling every call fills this sampler with fewer calls.
    member.samples.calls = Sampler(member.samples.rng)
    tracemalloc.start()
    try:
        for number in range(PERIOD_SAMPLES * (MAX_PERIODS + 4)):
            member.now += 10 / (PERIOD_SAMPLES + 2)
            name = f"{number}" + "😀" * 500
            context, request = client(name, name), pb.PutRequest(key=name.encode())
            member.call("Put", request, OK, context)
            member.call("Range", request, denied, context, size=LARGE + number)
            member.call("LeaseGrant", b"", OK, context)
            member.call("Range", request, OK, context, size=LARGE + number)
        traces = tracemalloc.take_snapshot().traces
    finally:
        tracemalloc.stop()
    # Python's allocator rounds each object up to 16 bytes.
    assert 3 << 20 < sum(-(-trace.size // 16) * 16 for trace in traces) < 4 << 20
    assert sum(map(len, member.samples.writes.estimates(0))) <= MAX_PERIODS * PERIOD_SAMPLES


# What counts


def test_a_transaction_counts_under_the_keys_of_the_branch_that_has_run() -> None:
    member, get = Member(), pb.RequestOp(request_range=pb.RangeRequest(key=b"read"))
    compare = [pb.Compare(key=b"compared")]
    update = pb.TxnRequest(compare=compare, success=[get, put(b"updated")], failure=[get])
    create = pb.TxnRequest(compare=compare, success=[get], failure=[put(b"created")])
    nested = pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(success=[put(b"nested")]))])
    for txn in (update, create, nested):
        for result in (OK, COMPARE_FAILED):
            member.call("Txn", txn, result, size=10, writes=True)
    member.call("Txn", pb.TxnRequest(success=[get]), size=LARGE)
    member.call("Txn", update, errors.NoSpace(), writes=True)
    assert member.totals(Activity.WRITES) == {b"updated": 1, b"created": 1, b"nested": 1}
    assert member.totals(Activity.READ_BYTES)[b"read"] == LARGE
    assert member.totals(Activity.FAILURES) == {b"compared": 1}


@pytest.mark.parametrize(
    ("method", "message", "result", "key"),
    [
        ("Txn", pb.TxnRequest(compare=[pb.Compare(key=b"lock")], success=[put(b"lock")]), COMPARE_FAILED, b"lock"),
        ("Range", GET, errors.Compacted(), b"k"),
        ("Lock", GET, None, b"k"),
        ("Watch", b"", errors.NoLeader(), b"(Watch)"),
        ("Authenticate", pb.AuthenticateRequest(name="ann"), OK, b"(Authenticate)"),
    ],
)
def test_every_call_counts_however_it_ends(method: str, message: Message, result: UnaryResult, key: bytes) -> None:
    member, context = Member(), client()
    for _ in range(2000):
        member.call(method, message, result, context)
    assert member.totals(Activity.CALLS) == pytest.approx({key: 2000}, rel=0.3)


def test_a_failed_comparison_is_no_write_but_its_bytes_enter_the_log() -> None:
    member, txn = Member(), pb.TxnRequest(compare=[pb.Compare(key=b"lock")], success=[put(b"lock", 15_000)])
    member.call("Txn", txn, COMPARE_FAILED, writes=True)
    assert (member.totals(Activity.WRITES), member.totals(Activity.WRITTEN_BYTES)) == ({}, {b"lock": txn.ByteSize()})


def test_the_reads_of_a_write_and_the_writes_after_many_compares_count() -> None:
    member, get = Member(), pb.RequestOp(request_range=pb.RangeRequest(key=b"read"))
    member.call("Txn", pb.TxnRequest(success=[get], failure=[put(b"created")]), size=LARGE, writes=True)
    member.call("Txn", pb.TxnRequest(compare=[pb.Compare(key=b"first")] * 500, success=[put(b"last")]), writes=True)
    assert (member.totals(Activity.READ_BYTES), member.totals(Activity.WRITES)) == ({b"read": LARGE}, {b"first": 1})


def test_the_keys_of_a_transaction_share_its_count_evenly_and_its_bytes_by_size() -> None:
    member, txn = Member(), pb.TxnRequest(success=[put(b"small"), put(b"large", 10_000)])
    for _ in range(1000):
        member.now += 0.1
        member.call("Txn", txn, writes=True)
    assert member.totals(Activity.WRITES) == pytest.approx({b"small": 500, b"large": 500}, rel=0.1)
    assert member.totals(Activity.WRITTEN_BYTES)[b"large"] == pytest.approx(1000 * txn.ByteSize(), rel=0.02)


@pytest.mark.parametrize(
    ("method", "result", "is_failure", "line"),
    [
        ("Range", errors.Compacted(), False, "a request took too long"),
        ("Range", None, False, "a request took too long"),
        ("Range", errors.PermissionDenied(), True, "a request took too long"),
        ("Put", Drained(Code.UNAVAILABLE, errors.NoLeader.TEXT), False, None),
        ("Put", errors.NoLeader(), True, "a request took too long"),
        ("Put", errors.TimeoutDueToLeaderFail(), True, "a request timed out"),
        ("Put", deadline_exceeded(), True, "a request timed out"),
        ("Lock", OK, False, None),
        ("Campaign", deadline_exceeded(), False, None),
        ("Lock", StatusError(Code.UNKNOWN, errors.Timeout.TEXT), True, "a request timed out"),
        ("Defragment", OK, False, None),
        ("Watch", errors.NoLeader(), False, None),
    ],
)
def test_expected_errors_are_no_failures_and_waiting_is_not_slow(
    method: str, result: UnaryResult, is_failure: bool, line: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    member = Member()
    member.call(method, GET, result, took=5)
    assert member.totals(Activity.FAILURES) == ({b"k": 1} if is_failure else {})
    assert [one["msg"] for one in logged(caplog)] == ([line] if line else [])


@pytest.mark.parametrize(("left", "statuses"), [(0.005, ["DeadlineExceeded"]), (1.0, [])])
def test_a_client_that_cancels_at_its_deadline_has_timed_out(
    left: float, statuses: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    member, context = Member(), client()
    context.deadline = member.now + left
    member.call("Range", GET, None, context, took=0.05)
    assert [one["status"] for one in logged(caplog)] == statuses


def test_neither_values_nor_auth_requests_are_kept_or_logged(caplog: pytest.LogCaptureFixture) -> None:
    member = Member()
    for path in KINDS:
        message = request_type(path)()
        fill(message)
        request = message.SerializeToString()
        for result in (OK, errors.Timeout()):
            for end in range(len(request), max(0, len(request) - 20), -4):
                member.now += 1
                member.call(path.rpartition("/")[2], request[:end], result, size=1, took=1, writes=True)
    for keys in ({one.key.decode() for one in member.top().activities}, {one["key"] for one in logged(caplog)}):
        assert keys - {f"({path.rpartition('/')[2]})" for path in KINDS} == {"", "<key>", "<name>"}
    assert not any(one["key"] for one in logged(caplog) if one["method"].startswith(("Auth", "User", "Role")))
    assert "s3cret" not in str(logged(caplog))


@pytest.mark.parametrize(
    "request_bytes",
    [b"\x12\x02\x12\x00" * 400_000, b"\xff" * 1_600_000, b"\x08\x01" * 800_000],
    ids=["operations", "integer", "fields"],
)
def test_a_huge_request_takes_little_work(request_bytes: bytes) -> None:
    member = Member()
    with counting_lines() as lines:
        for method in ("Txn", "Put"):
            member.call(method, request_bytes, took=1, writes=True)
    assert lines[0] < 100_000


# The line of a slow call


def test_a_slow_write_is_logged_with_its_client_and_its_phases(caplog: pytest.LogCaptureFixture) -> None:
    member, context = Member(), client(user="ann")
    context.phases.submitted, context.phases.applying = member.now - 0.205, member.now - 0.005
    member.call("Put", pb.PutRequest(key=b"fast"), took=0.09)
    member.call("Put", pb.PutRequest(key=b"k" * 1000), OK, context, size=28, took=0.245)
    [line] = logged(caplog)
    assert line == {
        "msg": "a request took too long",
        "remote": "10.0.0.1:1234",
        "user": "ann",
        "method": "Put",
        "key": "k" * 128,
        "request-bytes": 1003,
        "response-bytes": 28,
        "status": "OK",
        "took": "245.0ms",
        "expected-duration": "100.0ms",
        "queue": "40.0ms",
        "commit": "200.0ms",
        "apply": "5.0ms",
        "last-fsync": "150.0ms",
    }


def test_a_slow_alarm_has_its_phases(caplog: pytest.LogCaptureFixture) -> None:
    member, context = Member(), client()
    context.phases.submitted, context.phases.applying = member.now - 0.205, member.now - 0.005
    member.call("Alarm", b"", OK, context, took=0.245)
    assert [(one["commit"], one["apply"]) for one in logged(caplog)] == [("200.0ms", "5.0ms")]


def test_a_flood_of_slow_calls_is_counted_exactly_and_hides_no_host(caplog: pytest.LogCaptureFixture) -> None:
    member = Member()
    for _ in range(2):
        member.now += 10
        for host in ["noisy"] * 200 + ["quiet"]:
            member.call("Range", GET, OK, client(host), took=1)
    assert Counter((one["remote"], one.get("suppressed")) for one in logged(caplog)) == {
        ("noisy:1234", None): BURST_LINES,
        ("noisy:1234", 200 - BURST_LINES): 1,
        ("quiet:1234", None): 2,
    }


def test_a_key_cannot_forge_a_line(caplog: pytest.LogCaptureFixture) -> None:
    Member().call("Put", pb.PutRequest(key=b'a"\n2026 error\xff'), took=1)
    [record] = caplog.records
    assert TextFormatter().format(record).isprintable()
    assert json.loads(JsonFormatter().format(record))["key"] == 'a"\n2026 error\\xff'


# Watchers


@pytest.mark.loop("virtual")
async def test_100_000_watchers_give_exact_totals_in_a_small_response_and_small_steps(tmp_path: Path) -> None:
    member, counts = Member(), {"leaker": 90_000} | {f"10.0.0.{number}": 100 for number in range(100)}
    async with follower(tmp_path) as replica:
        for host, count in counts.items():
            stream = replica.api.hub.open(lambda: None)
            member.streams[stream] = client(host)
            for number in range(count):
                request = pb.WatchCreateRequest(key=b"/%s/%d" % (host.encode(), number))
                stream.watchers[number] = Watcher(stream, number, request)
        with counting_lines() as lines:
            for _ in top.report(member.samples, member.streams, TopRequest()):
                assert lines[0] < 50_000
                lines[0] = 0
        response = member.top()
    assert totals(response, Activity.WATCHERS, "host") == pytest.approx(counts)
    assert all(one.key.startswith(b"/%s/" % one.host.encode()) for one in response.activities)
    assert len(response.activities) <= top.MAX_WATCHED_KEYS + len(counts)
