"""How `raftctl top` merges the members, and fits the result on a screen."""

import io

import pytest
from rich.console import Console

from raftctl.commands.top import _screen
from raftkv.admin.top import MEASURES, Load, merge, split
from raftkv.client import Member, Refused
from raftkv.pb.members_pb2 import Activity, TopResponse
from raftkv.protocol.status import Code


def member(number: int, name: str = "") -> Member:
    return Member(number, name or f"m{number}", [], [], False)


def writes(seconds: float, *rows: tuple[str, str, bytes, float]) -> TopResponse:
    found = [Activity(host=host, user=user, key=key, amount=amount) for host, user, key, amount in rows]
    return TopResponse(seconds=seconds, activities=found)


def spread(pattern: str, count: int, total: float) -> dict[bytes, float]:
    return {pattern.format(number).encode(): total / count for number in range(count)}


def calm(total: float) -> dict[bytes, float]:
    """Return a load that is spread evenly over ten resources and ten namespaces."""
    return {b"/registry/r%d/n%d/a" % divmod(number, 10): total / 100 for number in range(100)}


def first_rows(*clients: dict[bytes, float]) -> list[tuple[str, str]]:
    rows = [(f"h{number}", "", *one) for number, keys in enumerate(clients) for one in keys.items()]
    return [(one.host, one.prefix) for one in merge([(member(1), writes(1, *rows))]).measures["writes"]]


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (calm(65) | {b"/registry/maps/shop/hot": 35}, {b"/registry/maps/shop/hot": 35, b"/registry/": 65}),
        (calm(65) | spread("/registry/pods/ci/{}", 50, 35), {b"/registry/pods/ci/": 35, b"/registry/": 65}),
        (calm(40) | spread("/registry/r{}/evil/a", 10, 60), {b"/registry/*/evil/": 60, b"/registry/": 40}),
        (spread("/r/maps/n{}/a", 20, 80) | {b"/r/leases/a": 20}, {b"/r/maps/": 80, b"/r/leases/a": 20}),
        (
            spread("session:{}", 50, 34) | spread("cart:{}", 50, 33) | spread("user:{}", 50, 32),
            {b"session:": 34, b"cart:": 33, b"user:": 32},
        ),
        ({b"lock": 34, b"leader": 33, b"config": 32}, {b"lock": 34, b"leader": 33, b"config": 32}),
        (spread("session-{}/data", 50, 100), {b"session-": 100}),
        ({b"/r/a": 90, b"/r/ab": 5, b"/r/a/b": 5}, {b"/r/a": 90, b"/r/": 10}),
        ({b"/" * 100: 1}, {b"/" * 100: 1}),
        (spread("{}", 10, 100), {b"": 100}),
        ({b"": 1}, {b"": 1}),
    ],
)
def test_a_load_is_divided_among_its_deepest_heavy_prefixes(
    keys: dict[bytes, float], expected: dict[bytes, float]
) -> None:
    assert split(keys) == [(prefix, pytest.approx(amount)) for prefix, amount in expected.items()]


@pytest.mark.parametrize("prefix", ["session:", "app:user:", "/session_", "job-", "a.b.", "user", "/a/b:", "größe-"])
def test_keys_that_are_no_paths_have_prefixes(prefix: str) -> None:
    assert split(spread(prefix + "{}", 50, 100)) == [(prefix.encode(), 100)]


@pytest.mark.parametrize("others", [1, 2])
def test_a_hot_key_is_shown_beside_other_api_servers(others: int) -> None:
    hot = calm(64) | {b"/registry/maps/shop/hot": 35}
    assert ("h0", "/registry/maps/shop/hot") in first_rows(hot, *[calm(100)] * others)


def test_a_client_that_spreads_its_load_is_first_and_leaves_rows_to_others() -> None:
    assert [host for host, _ in first_rows({b"k": 70}, spread("/{}/a", 5, 100))] == ["h1", "h1", "h0"]


def test_a_past_period_is_named() -> None:
    found = merge([(member(1), writes(240)), (member(2), writes(60))])._replace(until=2280)
    assert found.summary() == "Clients of 2 members from 42 to 38 minutes ago. ~ marks an estimate."
    assert found.gaps() == ["m2 covers only 60 s of this period."]
    assert "from 4 minutes to 10 s ago" in found._replace(until=10).summary()
    early = merge([(member(1), writes(0))])._replace(until=2280)
    assert early.summary() == "There are no samples of this period: 1 member started less than 38 minutes ago."


def test_a_row_is_a_host_a_user_and_a_prefix_at_all_members() -> None:
    one = writes(100, ("proxy", "ann", b"/a/1", 50), ("proxy", "bob", b"/b/1", 400), ("proxy", "ann", b"/c", 100))
    two = writes(100, *(("proxy", "ann", b"/a/%d" % number, 50) for number in range(2, 11)))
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
        "m2 covers only 2 s of this period.",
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
