"""The controls, the checks and the export of `raftkv lab`. The tests share one cluster."""

import math
import os
import re
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

from raftkv.client import Client
from raftkv.lab import event_log
from raftkv.lab.tour import SCENES
from raftkv.testing import until
from tests.packaging.ui.browser import check_usable, figure, named, serving
from tests.packaging.ui.lab import (
    SMALL_LAPTOP,
    call,
    endpoints_of,
    fetch_events,
    having,
    overflowing,
    press,
    request,
    select,
    state,
)
from tests.support.paths import ROOT
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.zygote import raftctl


@pytest.fixture(scope="module")
def url(browser: object) -> Iterator[str]:
    """A lab, which must leave neither files nor processes behind."""
    with tempfile.TemporaryDirectory() as directory:
        with serving("raftkv", "lab", TMPDIR=directory) as address:
            yield address
            pids = {
                event["pid"]
                for event in {event["track"]: event for event in fetch_events(address)}.values()
                if "pid" in event
            }
        assert list(Path(directory).iterdir()) == []
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids)


def wait_for_event(url: str, **fields: object) -> None:
    until(lambda: having(fetch_events(url), **fields), f"an event has {fields}", pause=0.3)


def timer(page: Page, member: str) -> Locator:
    return page.get_by_role("button", name=re.compile(f"^{member}: ")).locator(".timer")


def test_the_lab_listens_only_on_loopback_and_needs_the_token_and_the_same_origin(url: str) -> None:
    """Guarantees: local-defaults."""
    origin = url.rsplit("/", 2)[0]
    assert request(url, headers={"Origin": origin}).status == 200
    assert request(url, headers={"Origin": "http://127.0.0.1:1"}).status == 403
    assert request(f"{origin}/").status == 403
    with pytest.raises(ConnectionRefusedError):
        request(url.replace("127.0.0.1", "127.0.0.2"))


def test_one_click_cuts_a_link(page: Page, url: str) -> None:
    page.goto(url)
    expect(page.locator(".messages circle").first).to_be_attached()
    press(page, "Link m0 to m1: up")
    # Only links to the leader carry messages, and one of any two links leads there.
    press(page, "Link m0 to m2: up", key="Enter")
    wait_for_event(url, fate="cut")
    # No heartbeat refills the timer of m0 now. A full one has at least six ticks.
    expect(timer(page, "m0")).to_have_attribute("stroke-dasharray", re.compile("^[12] "))
    press(page, "Link m0 to m2: cut")
    press(page, "End partition m0 | m1")
    named(page, "button", "One way").click()
    for link in ("up", "cut from m0", "cut from m1"):
        press(page, f"Link m0 to m1: {link}")
    named(page, "button", "Delay").click()
    press(page, "Link m0 to m1: up")
    press(page, "Link m0 to m1: delayed")
    check_usable(page)


def test_one_write_is_sent_and_inspected(page: Page, url: str) -> None:
    page.goto(url)
    expect(page.locator(".member .timer")).to_have_count(2)
    expect(page.locator(".member.leader .timer")).to_have_count(0)
    expect(page.locator(".member .timer").first).to_have_attribute("stroke-dasharray", re.compile(r"^([5-9]|1\d) "))
    press(page, "Stop traffic")
    stopped = having(fetch_events(url), track="traffic", on=False)[-1]["time"]
    press(page, "Send one write")
    named(page, "button", "Inspect messages").click()
    # Each client would have begun several operations by then.
    until(lambda: having(fetch_events(url), track="checks")[-1]["audited"] > stopped + 2, pause=0.3)
    [write] = [one for one in having(fetch_events(url), track="operation") if one["began"] > stopped]
    assert (write["member"], write["kind"], write["outcome"]) == ("m0", "put", "ok")
    # The page has received the write once it accepts the next action.
    expect(named(page, "button", "Send one write")).to_be_enabled()
    messages = named(page, "group", "Messages")
    messages.get_by_role("button", name=" → ").first.click()
    expect(page.get_by_role("status")).to_contain_text("Replay")
    # Look for its entry at the end of the write, because a later election would fill the list with other messages.
    page.get_by_role("slider").fill(f"{math.floor(write['time'] * 10) / 10:g}")
    named(page, "button", "Back").click()
    messages.get_by_role("button", name="AppendEntries entry").first.click()
    expect(named(page, "group", "Message")).to_contain_text(re.compile(r"prev_log_index\d+.*\d+: put /lab/registers/"))
    check_usable(page)
    named(page, "button", "Back").click()
    page.locator(".messages .target").last.click()
    expect(named(page, "group", "Message")).to_contain_text("delivered")
    named(page, "button", "Live").click()
    press(page, "Start traffic")


def test_the_page_fits_a_small_laptop(page: Page, url: str) -> None:
    page.set_viewport_size(SMALL_LAPTOP)
    page.goto(url)
    for scene in SCENES:
        named(page, "navigation", "Scenes").get_by_role("button", name=scene.title).click()
        expect(named(page, "heading", scene.title)).to_be_visible()
        assert overflowing(page) == []


@pytest.mark.soak
def test_an_alarm_is_shown_until_it_ends(page: Page, url: str) -> None:
    page.goto(url)
    faults, alarm = named(page, "group", "Faults"), "NOSPACE alarm of m0: writes are refused"
    for action, member in (("full_disk", "m0"), ("kill", "m1"), ("kill", "m2")):
        call(url, "act", action=action, member=member)
    press(page, "End full disk m0")
    # Without a quorum, m0 cannot clear its alarm.
    expect(named(page, "button", "End full disk m0")).to_have_count(0)
    expect(faults).to_contain_text(alarm)
    for member in ("m1", "m2"):
        press(page, f"End kill {member}")
    expect(faults).to_contain_text("No faults.")
    until(lambda: having(fetch_events(url), kind="put")[-1]["outcome"] == "ok", "writes succeed again", pause=0.3)


@pytest.mark.soak
def test_writes_that_fail_for_another_reason_are_shown(page: Page, url: str) -> None:
    page.goto(url)
    faults = named(page, "group", "Faults")
    flags = ("--endpoints", endpoints_of(url), *LONG_TIMEOUTS)
    assert raftctl(*flags, "user", "add", "root:s3cret").status == 0
    assert raftctl(*flags, "auth", "enable").status == 0
    try:
        expect(faults).to_have_text("Writes fail: etcdserver: user name is empty")
    finally:
        assert raftctl(*flags, "--user", "root:s3cret", "auth", "disable").status == 0
    expect(faults).to_contain_text("No faults.")


def test_faults_of_messages(page: Page, url: str) -> None:
    page.goto(url)
    for label, fate in (("Duplicate", "duplicated"), ("Reorder", "late"), ("Lose", "lost")):
        press(page, label)
        wait_for_event(url, fate=fate)
    press(page, "Heal all")


def test_faults_of_a_member(page: Page, url: str) -> None:
    page.goto(url)
    press(page, "Remove", 409)
    expect(page.get_by_role("alert")).to_have_text("The lab runs 3 to 5 members.")
    select(page, "m1")
    for label, role in (("Pause", "paused"), ("Kill", "down")):
        press(page, label)
        expect(page.get_by_role("button", name=f"m1: {role}")).to_be_visible()
    named(page, "link", "Overview").click()
    expect(figure(page, "Health")).to_have_text("Degraded")
    expect(page.get_by_text("2 of 3 members healthy")).to_be_visible()
    named(page, "link", "Lab").click()
    select(page, "m1")
    press(page, "Full disk")
    press(page, "Heal all")
    expect(figure(page, "Linearizable")).to_have_text("Yes")
    expect(figure(page, "Lost writes")).to_have_text("0")


def test_problems_that_the_lab_has_not_caused_are_shown_and_healed(page: Page, url: str) -> None:
    """A member clears its own alarm after a full disk. *Heal all* must not expect it to clear that of a client too."""
    page.goto(url)
    faults = named(page, "group", "Faults")
    select(page, "m1")
    press(page, "Full disk")
    wait_for_event(url, error="etcdserver: mvcc: database space exceeded")
    expect(faults).to_contain_text("NOSPACE alarm of m1")
    press(page, "End full disk m1")
    expect(faults).to_contain_text("No faults.")
    with Client(endpoints_of(url), timeout=60) as client:
        client.admin.raise_alarm(int(state(url, "m1")["id"], 16), "NOSPACE")
    expect(faults).to_contain_text("NOSPACE alarm of m1")
    os.kill(state(url, "m2")["pid"], signal.SIGKILL)
    expect(faults).to_contain_text("m2 has exited")
    expect(faults).not_to_contain_text("No faults")
    press(page, "Heal all")
    expect(faults).to_contain_text("No faults.")


@pytest.mark.soak
def test_a_member_is_restarted_wiped_and_replaced(page: Page, url: str) -> None:
    page.goto(url)
    old = state(url, "m0")
    press(page, "Restart")
    until(lambda: state(url, "m0")["pid"] != old["pid"], "m0 is a new process", pause=0.3)
    for label in ("Slow disk", "Isolate", "Wipe disk"):
        press(page, label)
        expect(named(page, "button", label)).to_have_attribute("aria-pressed", "true")
    expect(page.get_by_role("button", name=": cut")).to_have_count(2)
    for label in ("Restart", "End wipe m0"):
        press(page, label, 409)
        expect(page.get_by_role("alert")).to_contain_text("End the other faults first.")
    for label in ("Slow disk", "Isolate", "Wipe disk"):
        press(page, label)
    until(lambda: state(url, "m0")["id"] != old["id"], "m0 has a new ID", pause=0.3)


@pytest.mark.soak
def test_a_damaged_member_waits_for_a_majority_and_is_repaired(page: Page, url: str) -> None:
    page.goto(url)
    select(page, "m2")
    press(page, "Kill")
    press(page, "Damage disk", 409)
    select(page, "m1")
    press(page, "Damage disk")
    marked = page.get_by_role("button", name=re.compile("^m1: .*damaged store"))
    expect(marked).to_be_visible()
    select(page, "m0")
    for label in ("Damage disk", "Wipe disk"):
        press(page, label, 409)
        expect(page.get_by_role("alert")).to_contain_text("Let m1 repair its store first")
    assert not having(fetch_events(url), role="repairing")
    press(page, "End kill m2")
    expect(marked).to_have_count(0)
    expect(page.get_by_role("img", name=re.compile("m1: [^.]*then repairing, then"))).to_be_visible()
    expect(figure(page, "Lost writes")).to_have_text("0")


@pytest.mark.soak
def test_faults_and_changes_of_the_cluster(page: Page, url: str) -> None:
    page.set_viewport_size(SMALL_LAPTOP)
    page.goto(url)
    for label, effect, count in (("Partition", ": cut", 2), ("Kill leader", ": down", 1)):
        press(page, label)
        expect(page.get_by_role("button", name=effect)).to_have_count(count)
        press(page, "Heal all")
    for member, voters in (("m3", 4), ("m4", 5)):
        press(page, "Add member")
        wait_for_event(url, track=member, voters=voters)
    expect(page.get_by_role("img", name="Log of m4")).to_be_visible()
    assert overflowing(page) == []
    press(page, "Add member", 409)
    for member in ("m3", "m4"):
        select(page, member)
        press(page, "Remove")
        expect(page.get_by_role("button", name=f"{member}: ")).to_have_count(0)
    expect(figure(page, "Linearizable")).to_have_text("Yes")
    expect(figure(page, "Lost writes")).to_have_text("0")


def test_an_exported_run_needs_no_server(page: Page, url: str, tmp_path: Path) -> None:
    page.goto(url)
    press(page, "Link m1 to m2: up")
    expect(named(page, "button", "Link m1 to m2: cut")).to_be_visible()
    with page.expect_download() as download:
        named(page, "button", "Export").click()
    download.value.save_as(file := tmp_path / "run.html")
    press(page, "Link m1 to m2: cut")
    assert url.split("/")[3] not in file.read_text()
    page.context.set_offline(True)
    page.goto(file.as_uri())
    expect(named(page, "img", "Link m1 to m2: cut")).to_be_visible()
    page.get_by_role("slider").press("Home")
    expect(named(page, "img", "Link m1 to m2: up")).to_be_visible()
    expect(page.get_by_role("status")).to_contain_text("No leader")
    check_usable(page)


def test_the_checks_notice_tampering(page: Page, url: str) -> None:
    """This spoils the history, so it is the last test that uses the lab."""
    page.goto(url)
    with Client(endpoints_of(url)) as client:

        def noticed() -> bool:
            client.delete(prefix="/lab/")
            return figure(page, "Linearizable").inner_text() == "No"

        until(noticed, "a client reads a register that was deleted")
    expect(figure(page, "Lost writes")).to_have_text(re.compile("^[1-9]"))


@pytest.mark.soak
def test_the_console_works_after_all_first_members_are_replaced(page: Page) -> None:
    with serving("raftkv", "lab") as url:
        for member in ("m0", "m1", "m2"):
            call(url, "act", action="add")
            call(url, "act", action="remove", member=member)
        page.set_viewport_size(SMALL_LAPTOP)
        page.goto(url)
        expect(page.get_by_role("img", name="Log of m5")).to_be_visible()
        # The timeline still has lanes for members that are gone.
        assert overflowing(page) == []
        named(page, "link", "Overview").click()
        expect(page.get_by_text("3 of 3 members healthy")).to_be_visible()
        named(page, "link", "Keys").click()
        expect(page.get_by_role("treeitem", name="receipts/")).to_be_visible()
        assert not [one for one in call(url, "doctor")["findings"] if "endpoint" in one["summary"]]


def test_the_documentation_lists_the_scenes() -> None:
    tour = (ROOT / "docs/testing.md").read_text().partition("## The tour")[2]
    assert re.findall(r"^\| ([A-Z].*?) \|", tour, re.MULTILINE) == [scene.title for scene in SCENES]


def test_the_event_log_drops_old_events_but_not_current_states(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_log, "KEPT_SECONDS", 0)
    recorded = event_log.EventLog()
    for track, term in (("m0", 1), ("m0", 2), ("m1", 3), ("m1", 3)):
        recorded.set(track, {"term": term})
    first, second = recorded.since(-1)
    assert (first["term"], second["term"]) == (2, 3)
    assert recorded.since(first["time"]) == [second]
