"""The checkers accept correct histories and find errors."""

from collections.abc import Callable

import pytest

from raftkv import errors
from raftkv.pb import kv_pb2, log_pb2, rpc_pb2, v3lock_pb2
from raftkv.protocol.status import StatusError
from raftkv.testing.checkers import guarantees, responses
from raftkv.testing.checkers.history import ClientOperation, History, WatchRecord, WatchSegment, marked
from raftkv.testing.checkers.linearizability import FOREVER, Access, linearizable
from raftkv.testing.checkers.model import Model
from raftkv.testing.checkers.violation import Violation


def put(value: bytes, invoked: int, returned: int = FOREVER) -> Access:
    return Access("put", invoked, returned, value)


def get(seen: bytes | None, invoked: int, returned: int) -> Access:
    return Access("get", invoked, returned, seen=seen)


@pytest.mark.parametrize(
    ("accesses", "verdict"),
    [
        ([put(b"1", 0, 1), get(b"1", 2, 3)], True),
        ([put(b"1", 0, 1), get(None, 2, 3)], False),
        # Reads during a write may return either value, but never the old one after the new one.
        ([put(b"1", 0, 9), get(None, 1, 2), get(b"1", 3, 4)], True),
        ([put(b"1", 0, 9), get(b"1", 1, 2), get(None, 3, 4)], False),
        # A write without an answer may take effect late, or never.
        ([put(b"1", 0), get(None, 1, 2), put(b"2", 3, 4), get(b"1", 5, 6)], True),
        ([put(b"1", 0), get(None, 1, 2)], True),
        ([put(b"1", 0), get(b"2", 1, 2)], False),
        ([put(b"1", 0, 1), Access("delete", 2, 3, seen=True), get(None, 4, 5)], True),
        ([Access("delete", 2, 3, seen=True)], False),
        (
            [
                put(b"1", 0, 1),
                Access(kind="cas", invoked=2, returned=3, value=b"2", expected=b"1", seen=True),
                get(b"2", 4, 5),
            ],
            True,
        ),
        ([put(b"1", 0, 1), Access(kind="cas", invoked=2, returned=3, value=b"2", expected=b"1", seen=False)], False),
    ],
)
def test_registers(accesses: list[Access], verdict: bool) -> None:
    assert linearizable(accesses) is verdict


def test_a_search_that_is_too_long_gives_up() -> None:
    accesses = [put(b"%d" % number, 0) for number in range(30)] + [get(b"none", 1, 2)]
    assert linearizable(accesses, max_steps=100) is None


class Run:
    """A correct history of two puts and a range, with its log. Each test changes one thing."""

    def __init__(self) -> None:
        self.history = History()
        self.model = Model()
        self.committed_at = [10, 30]
        for number, index in ((1, 1), (2, 2)):
            request = rpc_pb2.PutRequest(key=b"k", value=b"%d" % number)
            proposal = log_pb2.Proposal(put=rpc_pb2.PutRequest.FromString(marked(request, number)))
            self.model.apply(index, 1, log_pb2.Batch(proposals=[proposal]).SerializeToString())
            answer = rpc_pb2.PutResponse()
            answer.header.revision = index + 1
            times = (index * 20 - 15, index * 20 - 5)
            self.add("put", number, request, *times, answer)
        self.read = rpc_pb2.RangeResponse(count=1)
        self.read.header.revision = 3
        self.read.kvs.add(key=b"k", create_revision=2, mod_revision=3, version=2, value=b"2")
        self.add("range", 3, rpc_pb2.RangeRequest(key=b"k"), 40, 50, self.read)

    def add(self, kind: str, number: int, request: object, invoked: int, returned: int, response: object) -> None:
        operation = ClientOperation(number, 0, 0, kind, request, invoked, returned, response)  # type: ignore[arg-type]
        self.history.operations.append(operation)

    def commit(self, when: int, *proposals: log_pb2.Proposal) -> None:
        self.committed_at.append(when)
        self.model.apply(len(self.committed_at), 1, log_pb2.Batch(proposals=proposals).SerializeToString())

    def refuse(self, error: StatusError, position: int = -1) -> None:
        operation = self.history.operations[position]
        operation.response, operation.error = None, error

    def check(self) -> None:
        responses.check(self.history, self.model, self.committed_at)


def stale(run: Run) -> None:
    run.read.header.revision = 2
    run.read.kvs[0].mod_revision, run.read.kvs[0].version, run.read.kvs[0].value = 2, 1, b"1"


def wrong_value(run: Run) -> None:
    run.read.kvs[0].value = b"1"


def from_the_future(run: Run) -> None:
    run.read.header.revision = 4


def lost(run: Run) -> None:
    del run.model.outcomes[2]


def twice(run: Run) -> None:
    run.model.repeated.append(2)


def too_early(run: Run) -> None:
    run.committed_at[1] = 36


def refused_with_an_effect(run: Run) -> None:
    run.refuse(errors.NoSpace(), position=1)


def at_another_revision(run: Run) -> None:
    run.history.operations[1].response.header.revision = 2


def lock_out_of_turn(run: Run) -> None:
    run.commit(60, *(log_pb2.Proposal(put=rpc_pb2.PutRequest(key=key)) for key in (b"lock/b", b"lock/a")))
    response = v3lock_pb2.LockResponse(header=rpc_pb2.ResponseHeader(revision=5), key=b"lock/b")
    run.add("lock", 4, v3lock_pb2.LockRequest(name=b"lock"), 55, 65, response)
    run.check()
    response.key = b"lock/a"


@pytest.mark.parametrize(
    ("damage", "guarantee"),
    [
        (stale, "I11 strict serializability"),
        (wrong_value, "I11"),
        (from_the_future, "I8"),
        (lost, "I7 durability"),
        (twice, "I21"),
        (too_early, "I8"),
        (refused_with_an_effect, "I26"),
        (at_another_revision, "I11: put 2 .* at revision 2, but the log says 3"),
        (lock_out_of_turn, "I18 lock"),
    ],
)
def test_the_revision_checker_finds(damage: Callable[[Run], None], guarantee: str) -> None:
    Run().check()
    run = Run()
    damage(run)
    with pytest.raises(Violation, match=guarantee):
        run.check()


def verdict_of(check: Callable[[], None]) -> str:
    try:
        check()
    except Violation as violation:
        return str(violation)
    return "correct"


@pytest.mark.parametrize(
    ("revision", "compacted_at", "answer", "verdict"),
    [
        (2, None, 2, "correct"),
        (2, None, 3, "I11"),
        (2, None, errors.Compacted(), "I13"),
        (2, 60, errors.Compacted(), "correct"),
        (3, 60, errors.Compacted(), "I13"),
        (2, 60, 2, "I13"),
        # A read during the compaction may have either outcome.
        (2, 75, errors.Compacted(), "correct"),
        (2, 75, 2, "correct"),
        (2, 90, errors.Compacted(), "I13"),
        (3, None, errors.FutureRev(), "I13"),
        (4, None, errors.FutureRev(), "correct"),
    ],
)
def test_reads_of_old_revisions(
    revision: int, compacted_at: int | None, answer: int | StatusError, verdict: str
) -> None:
    """The read lasts from 70 to 80. `answer` is its error, or the revision whose state it returns."""
    run, header = Run(), rpc_pb2.ResponseHeader(revision=3)
    if compacted_at is not None:
        request = rpc_pb2.CompactionRequest(revision=3)
        run.commit(compacted_at, log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest.FromString(marked(request, 4))))
        run.add("compact", 4, request, compacted_at - 1, compacted_at + 1, rpc_pb2.CompactionResponse(header=header))
    response = rpc_pb2.RangeResponse(header=header, count=1)
    run.add("range", 5, rpc_pb2.RangeRequest(key=b"k", revision=revision), 70, 80, response)
    if isinstance(answer, int):
        response.kvs.append(events(answer)[0].kv)
    else:
        run.refuse(answer)
    assert verdict_of(run.check).startswith(verdict)


def events(*revisions: int) -> list[kv_pb2.Event]:
    return [
        kv_pb2.Event(
            kv=kv_pb2.KeyValue(
                key=b"k", create_revision=2, mod_revision=revision, version=revision - 1, value=b"%d" % (revision - 1)
            )
        )
        for revision in revisions
    ]


@pytest.mark.parametrize(
    ("batches", "reached", "guarantee"),
    [
        ([[2], [3]], 3, ""),
        ([[2, 3]], 3, ""),
        ([[2]], 2, "I14 reliable"),
        ([[3]], 3, "I14 watch"),
        ([[3], [2]], 3, "I14 watch"),
        ([[2], [2], [3]], 3, "I14 watch"),
        ([[2]], 3, "I14 watch"),
    ],
)
def test_the_watch_checker_finds(batches: list[list[int]], reached: int, guarantee: str) -> None:
    run = Run()
    watched = WatchRecord(1, rpc_pb2.WatchCreateRequest(key=b"k"))
    watched.segments.append(WatchSegment(1, reached, [events(*batch) for batch in batches]))
    run.history.watches.append(watched)
    if not guarantee:
        guarantees.check_watches(run.history, run.model, caught_up=True)
        return
    with pytest.raises(Violation, match=guarantee):
        guarantees.check_watches(run.history, run.model, caught_up=True)


def watch(run: Run, watched: WatchRecord, start: int, *batches: list[kv_pb2.Event]) -> str:
    """Return the verdict on a watcher that has received these responses, up to the last revision."""
    watched.segments = [WatchSegment(start, run.model.revision, list(batches))]
    return verdict_of(lambda: guarantees.check_watches(History(watches=[watched]), run.model, caught_up=True))


def test_a_watcher_receives_previous_values_and_filtered_events_only_as_requested() -> None:
    run, with_previous = Run(), events(2, 3)
    with_previous[1].prev_kv.CopyFrom(with_previous[0].kv)
    requests = [
        rpc_pb2.WatchCreateRequest(key=b"k"),
        rpc_pb2.WatchCreateRequest(key=b"k", prev_kv=True),
        rpc_pb2.WatchCreateRequest(key=b"k", filters=[rpc_pb2.WatchCreateRequest.NOPUT]),
    ]
    for number, request in enumerate(requests):
        for other, received in enumerate([events(2, 3), with_previous, []]):
            verdict = watch(run, WatchRecord(1, request), 1, received)
            assert verdict.startswith("correct" if other == number else "I14 watch")


def test_a_watcher_receives_a_revision_in_one_response() -> None:
    run, watched = Run(), WatchRecord(1, rpc_pb2.WatchCreateRequest(key=b"a", range_end=b"c"))
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key)) for key in (b"a", b"b")]
    run.commit(60, log_pb2.Proposal(txn=rpc_pb2.TxnRequest(success=puts)))
    first, second = run.model.events[4]
    assert watch(run, watched, 1, [first, second]) == "correct"
    assert watch(run, watched, 1, [first], [second]).startswith("I14 atomic")


def test_a_watcher_skips_only_to_a_compaction_that_is_in_the_log() -> None:
    run, watched = Run(), WatchRecord(1, rpc_pb2.WatchCreateRequest(key=b"k"), gaps=[(1, 3)])
    assert watch(run, watched, 3, events(3)) == "I14: watcher 0 from 1 was cancelled by a compaction at 3"
    run.commit(60, log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=3)))
    assert watch(run, watched, 3, events(3)) == "correct"


@pytest.mark.parametrize(
    ("renewed_at", "fastest", "verdict"),
    [(4, 1.0, "correct"), (6, 1.0, "expired at 10.000 s"), (6, 1.25, "correct"), (11, 1.0, "after its end")],
)
def test_a_lease_of_five_seconds_that_expires_at_ten(renewed_at: int, fastest: float, verdict: str) -> None:
    run = Run()
    run.commit(60, log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=7, TTL=5)))
    run.commit(10 * guarantees.SECOND, log_pb2.Proposal(lease_expiry=log_pb2.LeaseExpiry(term=1, grants=1, ids=[7])))
    run.history.renewals.append((7, renewed_at * guarantees.SECOND, 5))
    assert verdict in verdict_of(
        lambda: guarantees.check_leases(run.history, run.model, run.committed_at, fastest=fastest)
    )


def test_in_the_model_only_an_operator_ends_the_alarm_of_an_operator() -> None:
    model = Model()

    def apply(action: str, *members: int, by_member: bool) -> None:
        caller = log_pb2.Caller(member=by_member)
        alarms = [rpc_pb2.AlarmRequest(action=action, memberID=member, alarm="NOSPACE") for member in members]
        batch = log_pb2.Batch(proposals=[log_pb2.Proposal(alarm=alarm, caller=caller) for alarm in alarms])
        model.apply(model.index + 1, 1, batch.SerializeToString())

    apply("ACTIVATE", 1, 2, 3, 4, by_member=True)
    apply("ACTIVATE", 1, 2, by_member=False)
    apply("DEACTIVATE", 1, 3, by_member=True)
    model.remove_member(2)
    model.remove_member(4)
    apply("ACTIVATE", 4, by_member=True)
    assert model.full == {1, 2}
    apply("DEACTIVATE", 1, 2, by_member=False)
    assert not model.full


def test_the_model_refuses_puts_during_a_nospace_alarm() -> None:
    """Deletions are still accepted."""
    model = Model()
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=1, alarm=rpc_pb2.NOSPACE)
    puts = rpc_pb2.TxnRequest(failure=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k"))])
    requests = [
        log_pb2.Proposal(alarm=alarm),
        log_pb2.Proposal(put=rpc_pb2.PutRequest.FromString(marked(rpc_pb2.PutRequest(key=b"k"), 1))),
        log_pb2.Proposal(txn=rpc_pb2.TxnRequest.FromString(marked(puts, 2))),
        log_pb2.Proposal(
            delete_range=rpc_pb2.DeleteRangeRequest.FromString(marked(rpc_pb2.DeleteRangeRequest(key=b"k"), 3))
        ),
    ]
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=1, alarm=rpc_pb2.NOSPACE)
    requests.append(log_pb2.Proposal(alarm=alarm))
    requests.append(log_pb2.Proposal(put=rpc_pb2.PutRequest.FromString(marked(rpc_pb2.PutRequest(key=b"k"), 4))))
    model.apply(1, 1, log_pb2.Batch(proposals=requests).SerializeToString())
    assert [model.outcomes[number].error for number in (1, 2, 3, 4)] == [errors.NoSpace, errors.NoSpace, None, None]
