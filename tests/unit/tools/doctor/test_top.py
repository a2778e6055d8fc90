"""How `raftctl top` merges the members, and fits the result on a screen."""

import io

import pytest
from rich.console import Console

from raftctl.top import _screen
from raftkv.client import Member, Refused
from raftkv.pb.members_pb2 import Activity, TopResponse
from raftkv.protocol.status import Code
from raftkv.tools.doctor.top import MEASURES, Load, explain, merge


def member(number: int, name: str = "") -> Member:
    return Member(number, name or f"m{number}", [], [], False)


def writes(seconds: float, *rows: tuple[str, str, bytes, float]) -> TopResponse:
    found = [Activity(host=host, user=user, key=key, amount=amount) for host, user, key, amount in rows]
    return TopResponse(seconds=seconds, activities=found)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({b"/r/pods/shop/a": 4, b"/r/pods/shop/b": 4, b"/r/pods/blog/a": 2}, b"/r/pods/shop/"),
        ({b"/r/pods/shop/a": 5, b"/r/pods/blog/a": 5}, b"/r/pods/"),
        ({b"/r/a": 8, b"/r/ab": 1, b"/r/a/b": 1}, b"/r/a"),
        ({b"/r/": 8, b"/r/a": 2}, b"/r/"),
        ({b"a": 1, b"b": 1}, b""),
        ({b"": 1}, b""),
    ],
)
def test_the_longest_prefix_with_most_of_the_load_explains_it(keys: dict[bytes, float], expected: bytes) -> None:
    assert explain(keys) == expected


def test_a_client_is_a_host_and_a_user_at_all_members() -> None:
    one = writes(100, ("proxy", "ann", b"/a/1", 300), ("proxy", "bob", b"/b/1", 400))
    two = writes(100, ("proxy", "ann", b"/a/2", 300))
    found = merge([(member(1, "default"), one), (member(2, "default"), two)])
    assert found.measures["writes"] == [Load("proxy", "ann", "/a/", 6, 0.6), Load("proxy", "bob", "/b/1", 4, 0.4)]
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
    ("user", "key", "clients"), [("ann", b"/registry/pods/shop/", 3), ("[/b]\x1b[2J\n\u202e", b"\xff\r" * 99, 1)]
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
