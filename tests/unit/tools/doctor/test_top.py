"""How `raftctl top` merges the members, and fits the result on a screen."""

import io

import pytest
from rich.console import Console

from raftctl.top import _screen
from raftkv.client import Member, Refused
from raftkv.pb.members_pb2 import Activity, TopResponse
from raftkv.protocol.status import Code
from raftkv.tools.doctor.top import MEASURES, Load, merge, split


def member(number: int, name: str = "") -> Member:
    return Member(number, name or f"m{number}", [], [], False)


def writes(seconds: float, *rows: tuple[str, str, bytes, float]) -> TopResponse:
    found = [Activity(host=host, user=user, key=key, amount=amount) for host, user, key, amount in rows]
    return TopResponse(seconds=seconds, activities=found)


def spread(pattern: str, count: int, total: float) -> dict[bytes, float]:
    return {pattern.format(number).encode(): total / count for number in range(count)}


PODS, EVENTS = spread("/r/pods/n{}/a", 20, 20), spread("/r/events/shop/{}", 10, 20)


@pytest.mark.parametrize(
    ("keys", "others", "expected"),
    [
        (
            {b"/r/maps/shop/hot": 60} | PODS | EVENTS,
            0,
            {b"/r/maps/shop/hot": 60, b"/r/pods/": 20, b"/r/events/shop/": 20},
        ),
        (
            {b"/r/maps/shop/hot": 60} | PODS | EVENTS,
            200,
            {b"/r/maps/shop/hot": 60, b"/r/pods/": 20, b"/r/events/shop/": 20},
        ),
        (spread("/r/kind{}/a", 4, 100), 0, spread("/r/kind{}/a", 4, 100)),
        (spread("/r/kind{}/a", 4, 100), 30, {b"/r/": 100}),
        (spread("/r/maps/shop/{}", 8, 80) | {b"/r/leases/a": 20}, 0, {b"/r/maps/shop/": 80, b"/r/leases/a": 20}),
        (spread("/r/maps/n{}/a", 8, 80) | {b"/r/leases/a": 20}, 0, {b"/r/maps/": 80, b"/r/leases/a": 20}),
        ({b"/r/a": 8, b"/r/ab": 1, b"/r/a/b": 1}, 0, {b"/r/a": 8, b"/r/ab": 1, b"/r/a/b": 1}),
        ({b"/r/": 8, b"/r/a": 2}, 0, {b"/r/": 10}),
        ({b"a": 1, b"b": 1, b"(Put)": 1}, 0, {b"": 3}),
        ({b"": 1}, 0, {b"": 1}),
    ],
)
def test_a_load_is_divided_unless_that_would_hide_it_behind_a_bystander(
    keys: dict[bytes, float], others: float, expected: dict[bytes, float]
) -> None:
    assert dict(split(keys, others)) == expected


@pytest.mark.parametrize("prefix", ["session:", "app:user:", "/session_", "job-", "a.b.", "user", "/a/b:", "größe-"])
def test_keys_that_are_no_paths_have_prefixes(prefix: str) -> None:
    assert list(split(spread(prefix + "{}", 50, 100), 0)) == [(prefix.encode(), 100)]


def test_a_past_period_is_named() -> None:
    found = merge([(member(1), writes(180)), (member(2), writes(60))])._replace(until=2340)
    assert found.summary() == "Clients of 2 members in the 3 minutes until 39 minutes ago. ~ marks an estimate."
    assert found.gaps() == ["m2 remembers only the 60 s until 39 minutes ago."]


def test_a_row_is_a_host_a_user_and_a_prefix_at_all_members() -> None:
    one = writes(100, ("proxy", "ann", b"/a/1", 150), ("proxy", "bob", b"/b/1", 400), ("proxy", "ann", b"/c", 100))
    two = writes(100, ("proxy", "ann", b"/a/2", 175), ("proxy", "ann", b"/a/3", 175))
    found = merge([(member(1, "default"), one), (member(2, "default"), two)])
    assert found.measures["writes"] == [
        Load("proxy", "ann", "/a/", 5, 0.5),
        Load("proxy", "bob", "/b/1", 4, 0.4),
        Load("proxy", "ann", "/c", 1, 0.1),
    ]
    assert found.gaps() == []


def test_missing_and_restarted_members_are_named() -> None:
    old, new = writes(300, ("a", "", b"k", 600)), writes(2, ("b", "", b"k", 30))
    found = merge([(member(1), old), (member(2), new), (member(3), Refused(Code.UNAVAILABLE, "gone\x1b"))])
    assert [(one.host, one.amount) for one in found.measures["writes"]] == [("a", 2), ("b", 0.1)]
    assert found.summary() == "Clients of 2 of 3 members in the last 5 minutes. ~ marks an estimate."
    assert found.gaps() == [
        "Could not reach m3, so its clients are missing: gone\\x1b.",
        "m2 remembers only the last 2 s.",
    ]


@pytest.mark.parametrize(
    ("user", "key", "clients"), [("ann", b"/registry/pods/shop/", 2), ("[/b]\x1b[2J\n\u202e", b"\xff\r" * 99, 1)]
)
def test_all_measures_fit_on_one_screen_whatever_the_names(user: str, key: bytes, clients: int) -> None:
    activities = [
        Activity(measure=measure, host=f"10.0.0.{number}", user=user, key=key, amount=1e6 - number)
        for measure in MEASURES
        for number in range(5)
    ]
    answer = TopResponse(seconds=300, activities=activities)
    found = merge([(member(1), answer), (member(2), Refused(Code.UNAVAILABLE, "connection refused"))])
    console = Console(file=(output := io.StringIO()), width=80, height=24, color_system=None)
    console.print(_screen(console, found, []))
    lines = output.getvalue().removesuffix("\n").split("\n")
    assert len(lines) < 24
    assert all(line.isprintable() for line in lines)
    assert sum("10.0.0." in line for line in lines) == clients * len(MEASURES)
    assert lines[-1].startswith("Could not reach m2")
