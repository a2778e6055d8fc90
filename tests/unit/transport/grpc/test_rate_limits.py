"""Token buckets, with a clock controlled by the test."""

import pytest

from raftkv.transport.grpc.rate_limits import MAX_BUCKETS, Rate, RateExceeded, RateLimiter, parse_rate


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


def rates(*texts: str, separate: tuple[str, ...] = ()) -> tuple[RateLimiter, Clock]:
    clock = Clock()
    return RateLimiter(map(parse_rate, texts), clock, separate), clock


def passed(limits: RateLimiter, user: str, method: str, calls: int = 1000, who: str = "") -> int:
    """Return how many of `calls` calls at the same time are allowed."""
    for number in range(calls):
        try:
            limits.acquire(user, who or user, method)
        except RateExceeded:
            return number
    return calls


@pytest.mark.parametrize(
    ("text", "rate"),
    [
        ("*=500", Rate("*", "*", 500, 500)),
        ("ann/Put=10:30", Rate("ann", "Put", 10, 30)),
        ("*/Range=0.5", Rate("*", "Range", 0.5, 1)),
        ("a/b/*=1", Rate("a/b", "*", 1, 1)),
        ("a=b/Put=2", Rate("a=b", "Put", 2, 2)),
    ],
)
def test_valid_rules(text: str, rate: Rate) -> None:
    assert parse_rate(text) == rate


@pytest.mark.parametrize(
    "text",
    ["", "500", "=5", "ann", "ann=", "ann=x", "ann=0", "ann=-1", "ann=nan", "ann=inf", "ann=5:0", "/Put=1", "a/=1"],
)
def test_invalid_rules(text: str) -> None:
    with pytest.raises(ValueError, match="is not of the form"):
        parse_rate(text)


def test_a_burst_then_the_rate() -> None:
    limits, clock = rates("*/Put=10:25")
    assert passed(limits, "ann", "Put") == 25
    for _ in range(20):
        clock.now += 0.5
        assert passed(limits, "ann", "Put") == 5
    clock.now += 1000
    assert passed(limits, "ann", "Put") == 25, "tokens are limited to the burst"


def test_the_error_has_the_time_until_the_next_call() -> None:
    limits, clock = rates("ann=4:1")
    limits.acquire("ann", "ann", "Put")
    clock.now += 0.125
    with pytest.raises(RateExceeded) as refused:
        limits.acquire("ann", "ann", "Put")
    assert refused.value.seconds == pytest.approx(0.125)
    clock.now += refused.value.seconds
    limits.acquire("ann", "ann", "Put")


def test_users_and_addresses_have_separate_limits() -> None:
    limits, _ = rates("*=3")
    assert passed(limits, "ann", "Put") == 3
    assert passed(limits, "ann", "Range") == 0
    assert passed(limits, "bob", "Range") == 3
    assert passed(limits, "", "Range", who="10.0.0.1") == 3
    assert passed(limits, "", "Range", who="10.0.0.2") == 3


def test_a_rule_for_the_user_takes_precedence() -> None:
    limits, _ = rates("*=3", "ann=10", "*/Put=2", "root/Put=5")
    assert passed(limits, "ann", "Range") == 10
    assert passed(limits, "bob", "Put") == 2
    assert passed(limits, "root", "Put") == 3, "all methods together are also limited"


def test_a_refused_call_uses_no_tokens() -> None:
    limits, _ = rates("*=5", "*/Put=1")
    assert passed(limits, "ann", "Put") == 1
    assert passed(limits, "ann", "Range") == 4


def test_separate_methods_need_a_rule_of_their_own() -> None:
    limits, _ = rates("*=1", separate=("LeaseRevoke", "LeaseKeepAlive"))
    assert not limits.applies_to("LeaseRevoke")
    assert passed(limits, "ann", "LeaseRevoke") == 1000
    limits, _ = rates("*=1", "*/LeaseRevoke=7", separate=("LeaseRevoke",))
    assert passed(limits, "ann", "Put") == 1
    assert passed(limits, "ann", "LeaseRevoke") == 7


def test_full_buckets_are_removed_first() -> None:
    limits, clock = rates("*=1:2")
    for number in range(3 * MAX_BUCKETS):
        limits.acquire("", f"10.{number}", "Put")
        clock.now += 0.001
        if number % 400 == 0:
            passed(limits, "", "Put", who="wild")
            assert passed(limits, "", "Put", who="wild") == 0
    assert len(limits._buckets) <= MAX_BUCKETS


def test_the_oldest_buckets_are_removed_next() -> None:
    limits, _ = rates("*=1:2")
    for number in range(3 * MAX_BUCKETS):
        limits.acquire("", f"10.{number}", "Put")
        assert len(limits._buckets) <= MAX_BUCKETS
    assert passed(limits, "", "Put", who=f"10.{3 * MAX_BUCKETS - 1}") == 1


def test_an_empty_bucket_is_not_removed_for_full_ones() -> None:
    limits, clock = rates("*=1:2")
    for number in range(MAX_BUCKETS - 1):
        limits.acquire("", f"10.{number}", "Put")
    clock.now += 1000
    assert passed(limits, "", "Put", who="wild") == 2
    limits.acquire("", "one more", "Put")
    assert len(limits._buckets) == 2
    assert passed(limits, "", "Put", who="wild") == 0


def test_buckets_in_use_are_kept_while_they_are_few() -> None:
    """Up to half of the buckets in use were once removed, which gave their callers another burst."""
    limits, clock = rates("*=0.001:2")
    used = MAX_BUCKETS * 2 // 5
    for number in range(MAX_BUCKETS - used):
        limits.acquire("", f"full.{number}", "Put")
    clock.now += 2000
    for number in range(used):
        assert passed(limits, "", "Put", who=f"used.{number}", calls=2) == 2
    limits.acquire("", "one more", "Put")
    assert len(limits._buckets) == used + 1
    assert passed(limits, "", "Put", who="used.0") == 0
