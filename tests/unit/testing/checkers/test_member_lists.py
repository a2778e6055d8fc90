"""The check that all real processes know the same members (I22) can fail."""

from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import Member, NotConnected
from raftkv.testing import until
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload import verdict

A, B = Member(1, "a", ["http://a:2380"], [], False), Member(2, "b", ["http://b:2380"], [], False)


def compare(monkeypatch: pytest.MonkeyPatch, **lists: list[Member] | None) -> None:
    """Run the check on members that respond with these lists; None: the member does not respond."""

    def connect(endpoint: str, timeout: float) -> object:
        if lists[endpoint] is None:
            raise NotConnected({endpoint: "no response"})
        return nullcontext(SimpleNamespace(admin=SimpleNamespace(members=lambda: lists[endpoint])))

    monkeypatch.setattr(verdict, "Client", connect)
    monkeypatch.setattr(verdict, "until", partial(until, seconds=0))
    cluster: Any = SimpleNamespace(members=[SimpleNamespace(name=name, endpoint=name) for name in lists])
    verdict._compare_members(cluster)


def test_a_missing_member_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    compare(monkeypatch, a=[A, B], b=[B, A])
    with pytest.raises(Violation, match="I22"):
        compare(monkeypatch, a=[A], b=[A])


@pytest.mark.parametrize("other", [replace(B, id=3), replace(B, peer_urls=[]), replace(B, is_learner=True)])
def test_a_member_that_is_listed_differently_is_found(monkeypatch: pytest.MonkeyPatch, other: Member) -> None:
    with pytest.raises(Violation, match="I22: the member lists differ"):
        compare(monkeypatch, a=[A, B], b=[A, other])


def test_a_member_that_does_not_respond_is_no_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TimeoutError, match="responds"):
        compare(monkeypatch, a=[A, B], b=None)
