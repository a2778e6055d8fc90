"""No page of the console presents old data as current, and each recovers by itself."""

import contextlib
import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from raftkv.client import Client
from tests.packaging.ui.browser import console, figure, named, put_all, relay_requests
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, Cluster, cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.zygote import raftctl

# Requests to a dead cluster wait for these to expire. The pages repeat those that expire for another reason.
SHORT_TIMEOUTS = ("--command-timeout=3s", "--dial-timeout=1s")
PAGES = {
    "overview": "Healthy",
    "doctor": "Healthy",
    "top": "Heaviest clients",
    "keys?key=k": "first value",
    "space?prefix=": "Read at",
    "changes": "Waiting for changes",
    "leases": "No lock is held",
    "access": "Authentication is disabled",
}
"""A text that each page shows once it has read the cluster."""
AGE = re.compile(r"This page shows the state of \d+ (s|min) ago")
VERDICT = re.compile("healthy|No problem|leader|(?<!quorum is )1 of 1|No lock is held|Authentication is", re.IGNORECASE)
"""Claims about a running cluster. A diagnosis that has seen the outage begin may say how large a quorum is."""


@pytest.fixture(scope="module")
def sole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, str]]:
    with cluster(tmp_path_factory.mktemp("sole"), 1) as running:
        with running.client() as client:
            put_all(client, [("k", b"first value"), ("folder/inner", b"inner value"), ("other", b"other value")])
        with console(running.endpoints, *SHORT_TIMEOUTS) as url:
            yield running, url


@contextlib.contextmanager
def stopped(running: Cluster, how: str = "kill") -> Iterator[None]:
    (member,) = running.members
    getattr(member, how)()
    try:
        yield
    finally:
        member.start() if how == "kill" else member.signal(signal.SIGCONT)
        member.wait_ready()


def expect_current(page: Page, text: str) -> None:
    expect(page.get_by_role("main")).to_contain_text(text)
    expect(page.get_by_role("alert")).to_be_empty()


def open_all(page: Page, url: str) -> dict[str, Page]:
    tabs = {name: page.context.new_page() for name in PAGES}
    for name, tab in tabs.items():
        relay_requests(tab)
        tab.goto(f"{url}#{name}")
    for name, tab in tabs.items():
        expect_current(tab, PAGES[name])
    return tabs


@pytest.mark.parametrize("how", ["kill", pytest.param("pause", marks=pytest.mark.soak)])
def test_no_page_keeps_a_verdict_while_the_cluster_is_stopped(page: Page, sole: tuple[Cluster, str], how: str) -> None:
    running, url = sole
    tabs = open_all(page, url)
    with stopped(running, how):
        for name, tab in tabs.items():
            banner, content = tab.get_by_role("alert"), tab.locator(".banner + *")
            expect(banner).to_contain_text("unreachable")
            expect(banner).to_contain_text(AGE)
            expect(content).to_have_css("opacity", "0.55")
            assert banner.bounding_box()["y"] < content.bounding_box()["y"]
            assert not VERDICT.search(content.text_content()), name
            expect(named(tab, "group", "Session")).to_contain_text("unconfirmed")
        expect(figure(tabs["changes"], "Per second")).to_have_text("unknown")
    for name, tab in tabs.items():
        expect_current(tab, PAGES[name])
        expect(named(tab, "group", "Session")).not_to_contain_text("unconfirmed")


@pytest.mark.soak
@pytest.mark.parametrize("how", ["kill", "pause"])
def test_every_page_says_so_within_five_seconds(page: Page, sole: tuple[Cluster, str], how: str) -> None:
    running, url = sole
    tabs = open_all(page, url)
    for tab in tabs.values():
        tab.evaluate("""() => {
          window.noticed = new Promise((resolve) => {
            const watch = new MutationObserver(() => resolve(Date.now()));
            watch.observe(document.querySelector(".banner"), { childList: true });
          });
        }""")
    began = time.time()
    with stopped(running, how):
        for tab in tabs.values():
            expect(tab.get_by_role("alert")).to_contain_text(AGE)
    delays = {name: tab.evaluate("window.noticed") / 1000 - began for name, tab in tabs.items()}
    print({name: round(delay, 1) for name, delay in delays.items()})
    assert all(0 < delay < 5 for delay in delays.values()), delays


def test_a_verdict_of_a_stream_returns_after_another_read_has_failed(page: Page, sole: tuple[Cluster, str]) -> None:
    page.goto(sole[1] + "#leases")
    expect_current(page, "No lock is held")
    page.route("**/api/leases", lambda route: route.abort())
    expect(page.get_by_role("main")).not_to_contain_text("No lock is held")
    page.unroute("**/api/leases")
    expect_current(page, "No lock is held")


def test_a_key_and_a_folder_load_once_the_member_is_back(page: Page, sole: tuple[Cluster, str]) -> None:
    running, url = sole
    page.goto(url + "#keys")
    expect(named(page, "treeitem", "other")).to_be_visible()
    with stopped(running), page.expect_response(lambda response: "children" in response.url and not response.ok):
        page.get_by_role("treeitem", name="folder/").click()
        named(page, "treeitem", "other").click()
    expect(named(page, "treeitem", "inner")).to_be_visible()
    expect_current(page, "other value")


def test_the_console_starts_with_no_member_and_doctor_says_what_raftctl_says(
    page: Page, sole: tuple[Cluster, str]
) -> None:
    running, _ = sole
    with stopped(running), console(running.endpoints, *SHORT_TIMEOUTS) as url:
        page.goto(url + "#doctor")
        lines = raftctl("doctor", "--endpoints", running.endpoints, "--observe=1s", *SHORT_TIMEOUTS).stderr.splitlines()
        assert lines[-1] == f"Error: could not connect to {running.endpoints}"
        for line in lines:
            expect(page.get_by_role("alert")).to_contain_text(line)
        expect(page.get_by_text("The cluster could not be examined. Start its members")).to_be_visible()
    expect(page.get_by_role("alert")).to_contain_text("Check that the command is still running.")


def test_the_console_starts_with_a_password_and_without_a_quorum(page: Page, tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *STABLE_LEADER) as running:
        leader = running.leader()
        with Client(running.endpoints, timeout=CALL_SECONDS) as client:
            client.auth.add_user("root", "s3cret")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        refused = raftctl("console", "--endpoints", running.endpoints, "--user=root:hunter2", *LONG_TIMEOUTS)
        assert (refused.status, "authentication failed" in refused.stderr) == (2, True)
        running.others(leader)[0].kill()
        with console(running.endpoints, "--user=root:s3cret", *SHORT_TIMEOUTS) as url:
            page.goto(url + "#doctor")
            expect(figure(page, "Diagnosis")).to_have_text("Critical")
            expect_current(page, "The cluster may have lost its quorum.")
            named(page, "link", "Overview").click()
            expect(figure(page, "Health")).to_have_text("Critical")
