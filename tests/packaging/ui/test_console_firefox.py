"""The console in Firefox, which Playwright drives through WebDriver BiDi."""

import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from raftkv.client import Client
from tests.packaging.ui.browser import BOUND_MS, console, figure, named, tab
from tests.packaging.ui.keys_page import edit, save
from tests.support.programs.processes import CALL_SECONDS, cluster

FIREFOX = shutil.which("firefox-esr") or shutil.which("firefox")
pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(not FIREFOX, reason="Firefox is not installed: apt-get install firefox-esr"),
]
# Firefox would call the services of Mozilla. Without DNS, it reaches only the console.
OFFLINE = {"network.proxy.type": 0, "network.dns.disabled": True}
# Firefox lacks the command with which Playwright sets these.
NO_EMULATION = dict.fromkeys(("color_scheme", "contrast", "forced_colors", "reduced_motion"), "null")
PAGES = {
    "Doctor": "Healthy",
    "Top": "Heaviest clients",
    "Space": "Measuring reads every value",
    "Changes": "Waiting for changes",
    "Leases and locks": "billing",
    "Users and roles": "Authentication is disabled",
    "Overview": "1 of 1 member healthy",
}


def test_every_page_works_and_notices_an_outage(tmp_path) -> None:
    expect.set_options(timeout=BOUND_MS)
    with (
        cluster(tmp_path, 1) as running,
        Client(running.endpoints, timeout=CALL_SECONDS) as client,
        console(running.endpoints) as url,
        sync_playwright() as playwright,
        playwright.firefox.launch(
            channel="moz-firefox", executable_path=FIREFOX, firefox_user_prefs=OFFLINE
        ) as browser,
        tab(browser, 700, **NO_EMULATION) as page,
    ):
        client.put("k", "first\r\nline\r\n")
        client.put("job/1", "billing", lease=client.lease(600, lease_id=1).id)
        page.goto(url + "#keys?key=k")
        edit(page, "first", "second")
        save(page)
        assert client.get("k").value == b"second\r\nline\r\n"
        for name, text in PAGES.items():
            named(page, "link", name).click()
            expect(page.get_by_role("main")).to_contain_text(text)
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        (member,) = running.members
        member.kill()
        expect(page.get_by_role("alert")).to_contain_text("unreachable")
        expect(figure(page, "Health")).to_have_text("unknown")
        member.start()
        expect(figure(page, "Health")).to_have_text("Healthy")
