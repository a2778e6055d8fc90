"""The lab and its export in Firefox."""

from pathlib import Path

import pytest

from tests.packaging.ui.browser import serving
from tests.packaging.ui.firefox import firefox, needs_firefox
from tests.packaging.ui.lab import call

pytestmark = [pytest.mark.soak, needs_firefox]
VERDICT = "[aria-label=Linearizable]"


def test_a_run_is_replayed_after_the_lab_has_ended(tmp_path: Path) -> None:
    file = tmp_path / "run.html"
    with firefox(tmp_path) as window:
        with serving("raftkv", "lab") as url:
            window.goto(url)
            window.expect("Yes", VERDICT)
            window.click("Duplicate")
            window.expect("duplicate messages", ".faults")
            file.write_text(call(url, "export"), encoding="utf-8")
        window.expect("Unknown", VERDICT)
        window.goto(file.as_uri())
        window.expect("Recorded run")
        window.expect("duplicate messages", ".faults")
        window.expect("Yes", VERDICT)
        window.evaluate("document.querySelector('button.message').click()")
        window.expect("fate", "[aria-label=Message]")
        window.evaluate("{ const one = document.querySelector('[type=range]'); one.value = 0; one.oninput(); }")
        window.expect("m1 is starting", ".faults")
