"""The console in Firefox."""

import pytest

from raftkv.client import Client
from raftkv.testing import until
from tests.packaging.ui.browser import console
from tests.packaging.ui.firefox import firefox, needs_firefox
from tests.support.programs.processes import CALL_SECONDS, cluster

pytestmark = [pytest.mark.soak, needs_firefox]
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
    with (
        cluster(tmp_path, 1) as running,
        Client(running.endpoints, timeout=CALL_SECONDS) as client,
        console(running.endpoints) as url,
        firefox(tmp_path, 700) as window,
    ):
        client.put("k", "first\r\nline\r\n")
        client.put("job/1", "billing", lease=client.lease(600, lease_id=1).id)
        window.goto(url + "#keys?key=k")
        window.click("Edit")
        window.evaluate("document.querySelector('textarea').setRangeText('second', 0, 5)")
        window.click("Save")
        until(lambda: client.get("k").version == 2, "the key is saved", CALL_SECONDS)
        assert client.get("k").value == b"second\r\nline\r\n"
        for name, text in PAGES.items():
            window.click(name)
            window.expect(text, "main")
            assert window.evaluate("document.documentElement.scrollWidth <= innerWidth")
        (member,) = running.members
        member.kill()
        window.expect("unreachable", ".banner")
        window.expect("unknown", "[aria-label=Health]")
        member.start()
        window.expect("Healthy", "[aria-label=Health]")
