"""What each call does when a server fails in a certain way. tests/integration/client/test_members.py has real
clusters.

Guarantees: safe-client.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from h2.errors import ErrorCodes

from raftkv import errors
from raftkv.client import Client, ClientError, Closed, Get, OutcomeUnknown, Put, Refused, Txn, Unavailable
from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.server.interceptors.audit import AUDIT_LOG_FAILING
from raftkv.testing import until
from tests.support.faults.faulty import (
    Fault,
    answer,
    blackhole,
    close,
    empty,
    faulty,
    go_away,
    in_turn,
    refusing,
    reset,
    silence,
)

type Connect = Callable[..., Client]

BROKEN = {
    "closed": close,
    "goaway": go_away(started=True),
    "internal": reset(ErrorCodes.INTERNAL_ERROR),
    "cancel": reset(ErrorCodes.CANCEL),
    "calm": reset(ErrorCodes.ENHANCE_YOUR_CALM),
}
"""Ways in which a server or a proxy ends a request that it may have passed on."""
broken = pytest.mark.parametrize("fault", BROKEN.values(), ids=BROKEN)


def failing(status: StatusError) -> Fault:
    return answer(int(status.code), status.message)


def response_too_large() -> StatusError:
    memory = MemoryBudget(Limits(1000))
    memory.reserve(1000)
    with pytest.raises(StatusError) as caught:
        ResponseAllocation(Account(memory)).cover(1 << 20)
    return caught.value


@pytest.mark.parametrize("bad", [refusing, blackhole])
def test_an_unreachable_endpoint_is_skipped(connect: Connect, bad: Any) -> None:
    with bad() as endpoint, faulty(empty) as good:
        connect([endpoint, good.endpoint]).put("k", "v")
        assert len(good.requests) == 1


@broken
def test_a_write_is_not_repeated_after_its_stream_broke(connect: Connect, fault: Fault) -> None:
    with faulty(fault) as bad, faulty(empty) as good:
        client = connect([bad.endpoint, good.endpoint])
        with pytest.raises(OutcomeUnknown, match=bad.endpoint) as caught:
            client.put("k", "v")
        assert (caught.value.code, len(bad.requests), len(good.requests)) == (Code.UNAVAILABLE, 1, 0)
        client.put("k", "v")
        assert (len(bad.requests), len(good.requests)) == (1, 1)


@broken
def test_a_read_moves_on_after_its_stream_broke(connect: Connect, fault: Fault) -> None:
    with faulty(fault) as bad, faulty(empty) as good:
        assert connect([bad.endpoint, good.endpoint]).get("k") is None
        assert (len(bad.requests), len(good.requests)) == (1, 1)


@pytest.mark.parametrize(
    "faults", [[go_away(started=False)], [reset(ErrorCodes.REFUSED_STREAM)] * 3], ids=["goaway", "refused"]
)
def test_a_write_that_was_not_started_is_sent_again(connect: Connect, faults: list[Fault]) -> None:
    with faulty(in_turn(*faults, empty)) as server:
        connect(server.endpoint).put("k", "v")
        assert len(server.requests) == len(faults) + 1


def test_a_read_fails_after_every_endpoint_broke_the_connection(connect: Connect) -> None:
    with faulty(close) as one, faulty(close) as two:
        with pytest.raises(Unavailable):
            connect([one.endpoint, two.endpoint]).get("k")
        assert (len(one.requests), len(two.requests)) == (1, 1)


def test_a_transaction_is_repeated_only_if_it_is_read_only(connect: Connect) -> None:
    for operations in ([Get("k"), Put("k", "v")], [Txn(then=[Put("k", "v")])]):
        with faulty(close) as server:
            with pytest.raises(OutcomeUnknown):
                connect(server.endpoint).txn(otherwise=operations)
            assert len(server.requests) == 1
    with faulty(in_turn(close, empty)) as server:
        connect(server.endpoint).txn(then=[Get("k"), Txn(then=[Get("k")])])
        assert len(server.requests) == 2


def test_an_update_with_an_unknown_outcome_is_not_repeated(connect: Connect) -> None:
    with faulty(in_turn(empty, close)) as server:
        with pytest.raises(OutcomeUnknown):
            connect(server.endpoint).update("k", bytes.upper, default=b"")
        assert len(server.requests) == 2


def test_a_write_without_a_response_has_an_unknown_outcome(connect: Connect) -> None:
    with faulty(in_turn(empty, silence)) as bad, faulty(empty) as good:
        client = connect([bad.endpoint, good.endpoint])
        client.get("k")
        with pytest.raises(OutcomeUnknown, match=f"no response from {bad.endpoint} in time") as caught:
            client.put("k", "1", timeout=2)
        assert (caught.value.code, len(good.requests)) == (Code.DEADLINE_EXCEEDED, 0)
        client.put("k", "2")
        assert len(good.requests) == 1


def test_a_read_that_is_slow_everywhere_succeeds(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    def slow(*request: Any) -> bool:
        time.sleep(0.5)
        return empty(*request)

    monkeypatch.setattr("raftkv.client._core.failover.MAX_ATTEMPT_TIMEOUT_SECONDS", 0.1)
    with faulty(silence) as one, faulty(slow) as two:
        assert connect([one.endpoint, two.endpoint]).get("k") is None
        assert len(two.requests) == 1


@pytest.mark.parametrize(
    ("status", "kind"),
    [
        (errors.Timeout(), OutcomeUnknown),
        (errors.LeaderChanged(), OutcomeUnknown),
        (errors.Stopped(), OutcomeUnknown),
        (StatusError(Code.UNAVAILABLE, "failed to connect to all addresses"), OutcomeUnknown),
        (StatusError(Code.INTERNAL, "handler failed"), OutcomeUnknown),
        (
            StatusError(Code.RESOURCE_EXHAUSTED, "grpc: trying to send message larger than max (5 vs. 4)"),
            OutcomeUnknown,
        ),
        (response_too_large(), OutcomeUnknown),
        (errors.NoSpace(), Refused),
        (errors.RequestTooLarge(), Refused),
        (StatusError(Code.UNIMPLEMENTED, "unknown service"), Refused),
    ],
    ids=lambda value: getattr(value, "message", None),
)
def test_a_write_is_not_repeated_after_an_error_response(
    connect: Connect, status: StatusError, kind: type[ClientError]
) -> None:
    with faulty(failing(status)) as one, faulty(empty) as two:
        with pytest.raises(kind) as caught:
            connect([one.endpoint, two.endpoint]).put("k", "v")
        assert (caught.value.code, caught.value.message.removeprefix(f"{one.endpoint}: ")) == (
            status.code,
            status.message,
        )
        assert (len(one.requests), len(two.requests)) == (1, 0)


NO_LEADER = [errors.NoLeader(), StatusError(Code.UNKNOWN, "raft proposal dropped")]
NOT_HERE = [
    errors.NotSupportedForLearner(),
    errors.RequestTooManyRequests(),
    StatusError(Code.UNKNOWN, errors.RequestTooManyRequests.TEXT),
    Overloaded("bytes of requests and responses are in flight"),
    Overloaded("bytes of proposals are waiting"),
    AUDIT_LOG_FAILING,
]


@pytest.mark.parametrize("status", NO_LEADER + NOT_HERE, ids=lambda status: status.message)
def test_a_write_moves_on_if_one_member_refuses_it(connect: Connect, status: StatusError) -> None:
    with faulty(failing(status)) as bad, faulty(empty) as good:
        client = connect([bad.endpoint, good.endpoint])
        client.put("k", "1")
        client.put("k", "2")
        assert (len(bad.requests), len(good.requests)) == (1, 2)


@pytest.mark.parametrize("status", NOT_HERE, ids=lambda status: status.message)
def test_a_write_is_refused_if_all_members_refuse_it(connect: Connect, status: StatusError) -> None:
    with faulty(failing(status)) as one, faulty(failing(status)) as two:
        with pytest.raises(Refused, match=status.message):
            connect([one.endpoint, two.endpoint]).put("k", "v")
        assert (len(one.requests), len(two.requests)) == (1, 1)


@pytest.mark.parametrize("status", NO_LEADER, ids=lambda status: status.message)
def test_a_write_waits_for_an_election(connect: Connect, status: StatusError) -> None:
    with faulty(failing(errors.NotSupportedForLearner())) as learner:
        with faulty(in_turn(*[failing(status)] * 3, empty)) as voter:
            connect([voter.endpoint, learner.endpoint]).put("k", "v")
        assert len(voter.requests) == 4


def test_a_write_without_a_quorum_is_refused_at_its_timeout(connect: Connect) -> None:
    with faulty(in_turn(empty, failing(errors.NoLeader()))) as survivor, refusing() as dead:
        client = connect([survivor.endpoint, dead])
        client.get("k")
        with pytest.raises(errors.NoLeader) as caught:
            client.put("k", "v", timeout=3)
        assert isinstance(caught.value, Refused)
        assert len(survivor.requests) > 2


def test_only_calls_that_need_a_leader_send_hasleader(connect: Connect) -> None:
    with faulty(empty) as server:
        client = connect(server.endpoint)
        client.put("k", "v")
        client.get("k")
        client.get("k", serializable=True)
        client.admin.status()
        client.admin.members()
        assert ["hasleader" in headers for headers in server.requests] == [True, True, False, False, False]


def test_closing_the_client_ends_its_calls(connect: Connect) -> None:
    with faulty(silence) as server, blackhole() as hole, ThreadPoolExecutor() as pool:
        client = connect(server.endpoint, timeout=600)
        read, write = pool.submit(client.get, "k"), pool.submit(client.put, "k", "v")
        connecting = pool.submit(client.admin.status, hole)
        until(lambda: len(server.requests) == 2)
        client.close()
        assert [type(call.exception(60)) for call in (read, connecting, write)] == [Closed, Closed, OutcomeUnknown]
        with pytest.raises(Closed, match="the client is closed"):
            client.put("k", "v")
