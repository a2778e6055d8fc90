"""The lab shows only what is true, and does only what a click has asked for. The tests share a lab and a tab."""

import contextlib
import os
import re
import shlex
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path
from urllib.error import HTTPError

import pytest
from playwright.sync_api import Browser, Page, expect

from raftkv.client import Client, Delete
from raftkv.lab.receipts import receipt_key
from raftkv.lab.tour import SCENES
from raftkv.testing import until
from tests.packaging.ui.browser import figure, named, relay_requests, serving, tab
from tests.packaging.ui.lab import call, endpoints_of, fetch_events, having, latest, play, press, select, state
from tests.packaging.ui.small_lab import ENDLESS, HELD, PAGE_RECEIPTS
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.zygote import raftctl

MEMBERSHIP = next(scene for scene in SCENES if scene.title == "A membership change")
MEMBERS = ("m0", "m1", "m2")
GOOD = ".lab .good"


def process_status(pid: int) -> list[str]:
    """Return the fields of a process from its state and its parent on."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


class Shared:
    """A lab and a tab that shows it. They start when they are first needed, also after `close`."""

    def __init__(self, browser: Browser) -> None:
        self._browser, self._stack = browser, contextlib.ExitStack()

    @cached_property
    def opened(self) -> tuple[str, Page]:
        url = self._stack.enter_context(serving("tests.packaging.ui.small_lab"))
        page = self._stack.enter_context(tab(self._browser, reduced_motion="reduce"))
        relay_requests(page)
        page.goto(url)
        return url, page

    def close(self) -> None:
        vars(self).pop("opened", None)
        self._stack.close()


@pytest.fixture(scope="module")
def shared(browser: Browser) -> Iterator[Shared]:
    with contextlib.closing(Shared(browser)) as lab:
        yield lab


@pytest.fixture
def own_lab(shared: Shared) -> Iterator[None]:
    """A new lab for a test whose changes cannot be undone."""
    shared.close()
    yield
    shared.close()


@pytest.fixture
def url(shared: Shared) -> str:
    return shared.opened[0]


@pytest.fixture
def server(url: str) -> int:
    """The process ID of the lab."""
    return int(process_status(state(url, "m0")["pid"])[1])


@pytest.fixture
def endpoints(url: str) -> str:
    return endpoints_of(url)


@pytest.fixture
def page(shared: Shared) -> Page:
    """The live view of a healthy cluster, with m0 selected."""
    _, page = shared.opened
    named(page, "button", "Live").click()
    select(page, "m0")
    expect(page.get_by_text("No faults.")).to_be_visible()
    return page


@contextlib.contextmanager
def endless_scene(page: Page, url: str) -> Iterator[None]:
    with ThreadPoolExecutor() as threads:
        played = threads.submit(call, url, "play", title=ENDLESS.title)
        try:
            expect(named(page, "button", "Kill")).to_be_disabled()
            until(lambda: any(one["running"] for one in having(fetch_events(url), track="scene")[-1:]), pause=0.3)
            yield
        finally:
            call(url, "cancel")
        played.result()


def collect_actions(page: Page) -> list[str]:
    """Return a list that grows by each action that the page requests."""
    sent = []
    page.on("request", lambda one: sent.extend(re.findall("/api/(act|undo|play|cancel|write|traffic)$", one.url)))
    return sent


def settle(page: Page) -> None:
    expect(named(page, "button", "Heal all")).to_be_enabled()


def refusal(page: Page, label: str, cause: str) -> str:
    """Press a button whose action cannot succeed, and return the message. A timeout would not name the cause."""
    press(page, label, 409)
    return page.get_by_role("alert").get_by_text(cause).inner_text()


def wait_for_reports(url: str) -> None:
    """Wait until a member has reported what it has applied by now."""
    commit = max(state(url, name)["last"] for name in MEMBERS)
    until(lambda: state(url, "m0")["commit"] > commit + 2, "the clients have written again", pause=0.3)


def follow(message: str, *flags: str) -> None:
    program, *arguments = shlex.split(message.partition("Run: ")[2])
    assert (program, raftctl(*arguments, *flags, *LONG_TIMEOUTS).status) == ("raftctl", 0)


def test_the_first_moment_shows_members_that_are_starting(page: Page) -> None:
    page.get_by_role("slider").press("Home")
    expect(named(page, "group", "Faults")).to_have_text("m0 is startingm1 is startingm2 is startingNo leader")
    expect(page.locator(GOOD)).to_have_count(0)


def test_an_accepted_response_has_no_commit_index(page: Page, url: str) -> None:
    response = page.get_by_role("button", name=re.compile(r"AppendEntriesResponse \d")).first
    named(page, "button", "Inspect messages").click()
    expect(response).to_be_visible()
    named(page, "button", "Stop").click()
    response.click()
    expect(named(page, "group", "Message").locator("dt")).to_have_text(["term", "rejected", "index", "fate"])
    accepted = [one for one in having(fetch_events(url), track="message") if not one.get("rejected")]
    assert {one["kind"] for one in accepted if "commit" in one} == {"AppendEntries", "Heartbeat"}
    named(page, "button", "Inspect messages").click()


def test_a_member_that_is_down_is_not_paused_or_written_to(page: Page, url: str) -> None:
    select(page, "m2")
    press(page, "Kill")
    for label in ("Pause", "Send one write", "Damage disk"):
        refusal(page, label, "m2 is down. End its fault first, or click Heal all.")
    until(lambda: having(fetch_events(url), member="m2", error="m2 is down"), "its client fails", pause=0.3)
    press(page, "End kill m2")
    expect(page.get_by_text("No faults.")).to_be_visible()
    assert not [one for one in fetch_events(url) if "TLS" in one.get("error", "")]


def test_a_pause_ends_with_its_process(page: Page, url: str) -> None:
    select(page, "m2")
    press(page, "Pause")
    refusal(page, "Send one write", "m2 is paused.")
    os.kill(state(url, "m2")["pid"], signal.SIGKILL)
    expect(page.get_by_text("m2 has exited")).to_be_visible()
    expect(named(page, "button", "End pause m2")).to_have_count(0)
    refusal(page, "Add member", "m2 is down.")
    press(page, "Heal all")


def test_signals_of_another_program_are_shown(page: Page, url: str) -> None:
    pid, faults = state(url, "m2")["pid"], named(page, "group", "Faults")
    select(page, "m2")
    os.kill(pid, signal.SIGSTOP)
    expect(faults).to_contain_text("m2 is paused")
    expect(page.get_by_role("button", name=re.compile("^m2: paused"))).to_be_visible()
    refusal(page, "Send one write", "m2 is paused.")
    # A scene begins by healing the cluster.
    with endless_scene(page, url):
        expect(faults).to_contain_text("No faults.")
    press(page, "Pause")
    expect(faults).to_contain_text("pause m2")
    os.kill(pid, signal.SIGCONT)
    expect(faults).to_contain_text("No faults.")


def test_the_past_takes_no_action(page: Page, url: str) -> None:
    sent = collect_actions(page)
    press(page, "Link m0 to m1: up")
    expect(named(page, "button", "Link m0 to m1: cut")).to_be_enabled()
    named(page, "button", "Stop").click()
    call(url, "act", action="heal")
    named(page, "button", "Link m0 to m1: cut").press("Enter")
    # The links come last, because a dot on them may take the click, and replace the buttons with its message.
    for label in ("Kill", "Lose", "Kill leader", "Stop traffic", "Heal all", "Link m0 to m1: cut", "Link m1 to m2: up"):
        expect(named(page, "button", label)).to_be_disabled()
        named(page, "button", label).click(force=True)
    expect(named(page, "group", "Faults")).to_contain_text("partition m0 | m1")
    for label in ("End partition m0 | m1", SCENES[0].action):
        expect(named(page, "button", label)).to_have_count(0)
    named(page, "button", "Return to the present").click()
    if (inspector := named(page, "button", "Inspect messages")).get_attribute("aria-pressed") == "true":
        inspector.click()
    expect(page.get_by_text("No faults.")).to_be_visible()
    assert sent == ["act"]


def test_a_double_click_or_a_held_key_acts_once(page: Page, url: str) -> None:
    sent = collect_actions(page)
    named(page, "button", "Kill leader").dblclick()
    settle(page)
    assert [fault["kind"] for fault in latest(url, "cluster")["faults"]] == ["kill"]
    # The second click and the repeated key come after the action has finished, and would end its fault.
    named(page, "button", "Lose").hover()
    page.mouse.down()
    page.mouse.up()
    settle(page)
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    named(page, "button", "Duplicate").focus()
    for _ in range(2):
        page.keyboard.down("Enter")
        settle(page)
    page.keyboard.up("Enter")
    assert sent == ["act"] * 3
    press(page, "Heal all")
    named(page, "button", "Add member").dblclick()
    settle(page)
    *old, added = latest(url, "cluster")["members"]
    assert tuple(old) == MEMBERS
    assert sent == ["act"] * 5
    call(url, "act", action="remove", member=added)


def test_an_action_is_refused_rather_than_queued(page: Page, url: str) -> None:
    with endless_scene(page, url):
        with pytest.raises(HTTPError) as refused:
            call(url, "act", action="kill", member="m0")
        with refused.value as response:
            assert response.read().startswith(b"Another action is under way.")
    assert latest(url, "cluster")["faults"] == []


def test_a_scene_is_cancelled(page: Page, url: str) -> None:
    """A scene of the tour may end before the click arrives, so this one waits for it."""
    scenes = named(page, "navigation", "Scenes")
    scenes.get_by_role("button", name=HELD.title).click()
    press(page, "Stop traffic")
    named(page, "button", HELD.action).click()
    expect(page.locator(".steps .seen")).to_have_count(1)
    assert latest(url, "cluster")["faults"]
    expect(named(page, "button", "Stop traffic")).to_have_attribute("aria-disabled", "true")
    named(page, "button", "Cancel").click()
    expect(page.get_by_text("(cancelled)")).to_be_visible()
    expect(named(page, "button", "Start traffic")).to_have_attribute("aria-disabled", "false")
    assert len(latest(url, "scene")["observed"]) == 1
    until(lambda: not latest(url, "cluster")["faults"], "the scene has ended its faults", pause=0.3)
    press(page, "Start traffic")
    scenes.get_by_role("button", name=SCENES[0].title).click()


def test_actions_name_authentication_as_their_obstacle(page: Page, url: str, endpoints: str) -> None:
    flags = ("--endpoints", endpoints, *LONG_TIMEOUTS)
    assert raftctl(*flags, "user", "add", "root:s3cret").status == 0
    assert raftctl(*flags, "auth", "enable").status == 0
    until(lambda: all(state(url, name)["auth"] for name in MEMBERS), "the lab knows", pause=0.3)
    for label in ("Full disk", "Isolate"):
        press(page, label)
    for label in ("Heal all", "Add member", "Send one write", "Wipe disk"):
        message = refusal(page, label, "Authentication is enabled")
    assert latest(url, "cluster")["faults"] == []
    # No audit succeeds now.
    expect(named(page, "group", "Lost writes")).to_contain_text(re.compile(r"of \d+, \d+ s ago"))
    expect(figure(page, "Lost writes")).not_to_have_class("good")
    follow(message, "--password", "s3cret")
    expect(figure(page, "Lost writes")).to_have_class("good")
    press(page, "Heal all")


def change_members(endpoints: str, *words: str) -> None:
    """Run `raftctl member`. The cluster refuses it while a member has only just returned."""
    until(lambda: raftctl("--endpoints", endpoints, *LONG_TIMEOUTS, "member", *words).status == 0, pause=0.5)


def test_actions_name_a_removed_member_as_their_obstacle(page: Page, url: str, endpoints: str) -> None:
    old = state(url, "m2")["id"]
    change_members(endpoints, "remove", old)
    expect(page.get_by_text("m2 was removed from the cluster")).to_be_visible()
    for label in ("Heal all", "Add member", "Wipe disk"):
        refusal(page, label, "m2 was removed from the cluster. To add it again, wipe its disk and click Heal all.")
    select(page, "m2")
    for label in ("Wipe disk", "Heal all"):
        press(page, label)
    expect(page.get_by_text("No faults.")).to_be_visible()
    assert state(url, "m2")["id"] != old


@pytest.mark.soak
def test_actions_name_a_foreign_member_as_their_obstacle(page: Page, url: str, endpoints: str) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        peer_url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        change_members(endpoints, "add", "stranger", "--learner", "--peer-urls", peer_url)
        wait_for_reports(url)
        follow(refusal(page, "Add member", "a member that the lab does not run"))
    wait_for_reports(url)
    press(page, "Add member")
    call(url, "act", action="remove", member=latest(url, "cluster")["members"][-1])


@pytest.mark.usefixtures("own_lab")
def test_the_page_stays_true_while_its_data_its_history_and_its_server_are_lost(
    page: Page, url: str, endpoints: str, server: int
) -> None:
    """The lab is new, because its audit returns to the oldest write less often the longer it runs."""
    check_that_a_scene_keeps_its_ticks(page, url, server)
    check_that_the_oldest_write_is_audited(page, url, endpoints)
    check_that_no_verdict_outlasts_the_server(page, server)


def check_that_a_scene_keeps_its_ticks(page: Page, url: str, server: int) -> None:
    play(page, MEMBERSHIP)
    page.locator(".steps button").first.click()
    expect(page.locator(".member")).to_have_count(4)
    page.locator(".steps button").last.click()
    expect(page.locator(".member")).to_have_count(3)
    named(page, "button", "Live").click()
    with endless_scene(page, url):
        assert latest(url, "scene")["title"] != MEMBERSHIP.title
    # From here on, the event log is short.
    os.kill(server, signal.SIGUSR1)
    for reload in (False, True):
        if reload:
            page.reload()
        named(page, "navigation", "Scenes").get_by_role("button", name=MEMBERSHIP.title).click()
        expect(page.locator(".steps .seen span")).to_have_count(len(MEMBERSHIP.look_for))
        expect(page.locator(".scenes .done")).to_have_count(1)
        # Its moments can no longer be shown.
        expect(page.locator(".steps button")).to_have_count(0)
        expect(named(page, "button", "Replay")).to_have_count(0)


def check_that_the_oldest_write_is_audited(page: Page, url: str, endpoints: str) -> None:
    until(lambda: latest(url, "checks")["writes"] > 2 * PAGE_RECEIPTS, "several pages of writes exist", pause=0.3)
    expect(figure(page, "Lost writes")).to_have_text("0")
    with Client(endpoints, timeout=60) as client:
        # Delete several, because a write whose response came too late has a receipt too, but does not count.
        client.txn(then=[Delete(receipt_key(number)) for number in range(PAGE_RECEIPTS)])
    expect(figure(page, "Lost writes")).to_have_class("bad")


def check_that_no_verdict_outlasts_the_server(page: Page, server: int) -> None:
    def check_stale(cause: str) -> None:
        expect(page.get_by_role("alert")).to_contain_text(re.compile(rf"the state of \d+ s ago.*{cause}"))
        for verdict in (page.get_by_role("status"), figure(page, "Linearizable"), figure(page, "Lost writes")):
            expect(verdict).to_have_text("Unknown")
        expect(page.locator(GOOD)).to_have_count(0)
        expect(page.get_by_text("No faults.")).to_have_count(0)
        expect(named(page, "button", "Kill")).to_be_disabled()

    expect(page.locator(GOOD).first).to_be_visible()
    os.kill(server, signal.SIGSTOP)
    try:
        check_stale("overdue")
    finally:
        os.kill(server, signal.SIGCONT)
    expect(page.get_by_role("alert")).to_be_hidden()
    expect(figure(page, "Linearizable")).to_have_text("Yes")
    os.kill(server, signal.SIGTERM)
    check_stale("The connection was lost")
    until(lambda: process_status(server)[0] == "Z", "the lab has exited")
