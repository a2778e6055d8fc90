"""Every scene of the tour shows what its text says.

A browser starts each scene. The checks then ignore what its script reported, and examine the members' states, their
messages and the clients' operations.

Guarantees: working-examples.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby, permutations

import pytest
from playwright.sync_api import Page, expect

from raftkv.lab.stage import Scene
from raftkv.lab.tour import SCENES, term_at
from raftkv.testing import until
from tests.packaging.ui.browser import figure, named, serving
from tests.packaging.ui.lab import SMALL_LAPTOP, Event, call, fetch_events, having, overflowing, play


class Claims:
    """One method for each scene, with the name of its script."""

    def __init__(self, events: list[Event]) -> None:
        self.scene = having(events, track="scene")[-1]
        self.before = {event["track"]: event for event in events if event["time"] <= self.scene["began"]}
        self.after = {event["track"]: event for event in events}
        self.events = [event for event in events if event["time"] > self.scene["began"]]
        self.names = self.before["cluster"]["members"]
        self.old = max(having([self.before[name] for name in self.names], role="leader"), key=lambda one: one["term"])
        self.leader, self.term = self.old["track"], self.old["term"]
        self.followers = [name for name in self.names if name != self.leader]

    def find(self, **fields: object) -> list[Event]:
        return having(self.events, **fields)

    def during_faults(self) -> list[Event]:
        changes = self.find(track="cluster")
        start = next(event["time"] for event in changes if event["faults"])
        end = next(event["time"] for event in having(changes, faults=[]) if event["time"] > start)
        return [event for event in self.events if start < event["time"] < end]

    def wrote_after(self, event: Event) -> bool:
        return any(put["began"] > event["time"] for put in self.find(kind="put", outcome="ok"))

    def elected(self) -> Event:
        """Return the first state of the next leader, which needs the votes of a majority."""
        new = next(state for state in self.find(role="leader") if state["term"] > self.term)
        votes = self.find(kind="RequestVoteResponse", to=new["track"], term=new["term"], granted=True)
        assert len({vote["from"] for vote in votes}) + 1 > len(self.names) / 2
        assert new["track"] != self.leader
        return new

    def one_write(self) -> None:
        stopped = self.find(track="traffic", on=False)[0]["time"]
        [write] = [one for one in self.find(track="operation") if stopped < one["began"] < self.traffic_resumed()]
        assert (write["member"], write["kind"], write["outcome"]) == (self.leader, "put", "ok")
        later = [event for event in self.events if event["time"] > write["began"]]
        sent = next(one for one in having(later, kind="AppendEntries") if one["entries"])
        index = sent["prev_log_index"] + 1
        assert sent["entries"][0].startswith(f"{index}: put /lab/registers/")
        replies = having(later, kind="AppendEntriesResponse", index=index, rejected=False)
        assert sent["time"] < replies[len(self.names) // 2 - 1]["time"] < write["time"]
        assert having(later, track=self.leader, last=index, commit=index - 1)
        assert all(having(later, track=name, commit=index) for name in self.names)

    def traffic_resumed(self) -> float:
        return float(self.find(track="traffic", on=True)[-1]["time"])

    def election(self) -> None:
        new = self.elected()
        sent = self.find(term=new["term"], **{"from": new["track"]})
        assert having(sent, kind="PreVote")[0]["time"] < having(sent, kind="RequestVote")[0]["time"] < new["time"]
        assert {state["vote"] == state["id"] for state in self.find(role="candidate")} == {True}
        assert self.find(track=self.leader, role="follower", term=new["term"])
        first = self.find(role="pre-candidate")[0]
        timers = [one["ticks"] for one in self.find(track=f"timer {first['track']}") if one["time"] < first["time"]]
        # On a busy machine, the probe may miss a tick.
        assert any(ticks and ticks[1] - 3 <= ticks[0] < ticks[1] for ticks in timers)

    def lost_leader(self) -> None:
        new, restarted = self.elected(), self.after[self.leader]
        assert self.find(track=self.leader, role="down")[0]["time"] < new["time"]
        assert self.wrote_after(new)
        assert term_at(new, self.old["commit"]) == term_at(self.old, self.old["commit"]) is not None
        assert self.after["checks"]["audited"] > new["time"]
        assert restarted["pid"] != self.old["pid"]
        assert self.find(pid=restarted["pid"], role="follower")[-1]["commit"] >= new["last"]

    def minority(self) -> None:
        split, group = self.during_faults(), self.followers[len(self.names) // 2 :]
        puts = [put for put in having(split, kind="put") if put["began"] > split[0]["time"]]
        assert having(split, kind="put", outcome="ok")
        assert not any(put["member"] in group for put in having(puts, outcome="ok"))
        assert any(put["member"] in group for put in self.find(outcome="failed", error="etcdserver: no leader"))
        # Its pre-votes may never reach the proxy: pings can end the connections before the election timeout.
        assert having(split, track=group[0], role="pre-candidate")
        for member in group:
            assert all(state["term"] == self.term for state in having(split, track=member))
            assert self.after[member]["commit"] > self.old["commit"]

    def stale_leader(self) -> None:
        new, states = self.elected(), self.find(track=self.leader)
        stale = having(states, role="leader", term=self.term)[-1]
        assert stale["time"] > new["time"]
        lonely = range(stale["commit"] + 1, stale["last"] + 1)
        assert {term_at(stale, index) for index in lonely} == {self.term}
        assert new["term"] in {term_at(state, index) for state in having(states, role="follower") for index in lonely}

    def split_vote(self) -> None:
        tied = self.term + 1
        for one, other in permutations(self.followers, 2):
            assert self.find(track=one, role="candidate", term=tied, vote=self.before[one]["id"])
            assert self.find(kind="RequestVoteResponse", term=tied, granted=False, to=other, **{"from": one})
        assert self.elected()["term"] > tied
        labels = {fault["label"] for state in self.find(track="cluster") for fault in state["faults"]}
        assert labels >= {f"pause {self.leader}", "hold vote requests", "hold pre-votes"}

    def lost_disk(self) -> None:
        member = self.followers[0]
        empty = [role for role, _ in groupby(state["role"] for state in self.find(track=member, last=0))]
        assert empty[:4] == ["down", "starting", "down", "starting"]
        assert having(self.during_faults(), kind="put", outcome="ok")
        assert self.after[member]["id"] != self.before[member]["id"]
        assert self.after[member]["commit"] > self.old["last"]

    def damaged_disk(self) -> None:
        [member] = {state["track"] for state in self.find(damaged=True)}
        states, before, after = self.find(track=member), self.before[member], self.after[member]
        assert [role for role, _ in groupby(state["role"] for state in states)] == ["follower", "repairing", "follower"]
        left = having(states, role="repairing")[0]
        back = next(state for state in states if state["time"] > left["time"] and not state["damaged"])
        assert left["time"] < self.find(kind="InstallSnapshot", to=member)[-1]["time"] < back["time"]
        assert self.wrote_after(left)
        assert not [put for put in self.find(kind="put") if put["member"] != member and put["outcome"] != "ok"]
        assert after["commit"] >= back["snapshot"] > left["commit"]
        assert all(after[field] == before[field] for field in ("pid", "id", "term", "vote"))

    def membership(self) -> None:
        size, states = len(self.names), [self.old, *self.find(track=self.leader)]
        added = self.find(role="learner")[-1]
        assert added["track"] not in self.names
        assert (added["voters"], added["commit"] > self.old["commit"]) == (size, True)
        assert [voters for voters, _ in groupby(state["voters"] for state in states)] == [size, size + 1, size]
        assert len({index for state in states for index in state["changes"] if index > self.old["last"]}) == 3
        assert self.wrote_after(having(states, voters=size + 1)[0])

    def snapshot(self) -> None:
        member = self.followers[0]
        sent = self.find(kind="InstallSnapshot", to=member)[0]
        # Messages and states reach the lab on different paths, so the installed snapshot may be reported first.
        then = self.before | {event["track"]: event for event in self.during_faults()}
        assert then[sent["from"]]["snapshot"] > then[member]["last"]
        assert self.after[member]["commit"] > self.after[member]["snapshot"] > then[member]["last"]


@pytest.fixture(scope="module", params=["3", pytest.param("5", marks=pytest.mark.soak)])
def url(request: pytest.FixtureRequest, browser: object) -> Iterator[str]:
    with serving("raftkv", "lab", "--members", request.param) as address:
        yield address


SNAPSHOT_PURPOSES = {"snapshot": "it has discarded entries", "damaged_disk": "to replace a damaged one"}
"""What the inspector says about the InstallSnapshot of a scene."""


def check(page: Page, url: str, scene: Scene) -> Claims:
    page.set_viewport_size(SMALL_LAPTOP)
    play(page, scene)
    assert overflowing(page, "html") == []
    expect(page.locator(".faults .bad")).to_have_count(0)
    claims = Claims(fetch_events(url))
    getattr(claims, scene.script.__name__)()
    expect(figure(page, "Linearizable")).to_have_text("Yes")
    expect(figure(page, "Lost writes")).to_have_text("0")
    if scene.slow_motion:
        expect(page.get_by_role("status")).to_contain_text("Replay")
        expect(page.locator(".steps .current")).to_contain_text(scene.look_for[-1])
    if scene.script.__name__ == "stale_leader":
        page.locator(".steps button").nth(1).click()
        expect(named(page, "group", "Network").get_by_role("button", name=": leader")).to_have_count(2)
    if purpose := SNAPSHOT_PURPOSES.get(scene.script.__name__):
        assert purpose in inspected(page, claims.find(kind="InstallSnapshot")[-1])
    return claims


def inspected(page: Page, message: Event) -> str:
    """Return the inspector's text for a message, even one that is too old to be listed."""
    script = "async (message) => new (await import('./lab/inspector.js')).Inspector().details(message).textContent"
    return str(page.evaluate(script, message))


every_scene = pytest.mark.parametrize("scene", SCENES, ids=lambda scene: scene.script.__name__)
ALWAYS_RUN = {"lost_leader", "minority", "snapshot"}
"""Scenes that CI plays. Soak tests play the rest."""


@pytest.mark.parametrize(
    "scene",
    [pytest.param(one, marks=() if one.script.__name__ in ALWAYS_RUN else pytest.mark.soak) for one in SCENES],
    ids=lambda scene: scene.script.__name__,
)
def test_a_scene_shows_what_it_says(page: Page, url: str, scene: Scene) -> None:
    page.goto(url)
    check(page, url, scene)


def cancel(url: str, scene: Scene, begun: Callable[[], object]) -> None:
    """Cancel a scene once it has `begun`, and check that it leaves the cluster as it was."""
    before = having(fetch_events(url), track="cluster")[-1]
    with ThreadPoolExecutor() as threads:
        played = threads.submit(call, url, "play", title=scene.title)
        until(begun, "the scene has begun")
        call(url, "cancel")
        played.result()
    last = having(fetch_events(url), track="scene")[-1]
    assert last["cancelled"]
    assert len(last["observed"]) < len(scene.look_for)
    unchanged = {"members": before["members"], "faults": []}
    until(
        lambda: having(having(fetch_events(url), track="cluster")[-1:], **unchanged), "the scene has ended its faults"
    )
    assert having(fetch_events(url), track="traffic")[-1]["on"]


@pytest.mark.soak
@pytest.mark.parametrize("scene", SCENES[1:], ids=lambda scene: scene.script.__name__)
def test_a_cancelled_scene_ends_its_faults(url: str, scene: Scene) -> None:
    """These scenes do not wait for the cancellation, so they need an idle machine."""

    def begun() -> bool:
        states = {event["track"]: event for event in fetch_events(url)}
        running = states.get("scene", {}).get("running")
        return bool(running and (states["cluster"]["faults"] or states["scene"]["observed"]))

    cancel(url, scene, begun)


@pytest.mark.soak
@every_scene
def test_ten_times_in_a_row(page: Page, url: str, scene: Scene) -> None:
    page.goto(url)
    assert [check(page, url, scene).scene["attempt"] for _ in range(10)] == [1] * 10
