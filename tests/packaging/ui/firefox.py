"""Drives Firefox through WebDriver BiDi. Playwright needs commands that the ESR release lacks."""

import contextlib
import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.testing import until
from tests.packaging.ui.browser import BOUND_MS
from tests.support.websocket import WebSocket

FIREFOX = shutil.which("firefox-esr") or shutil.which("firefox")
needs_firefox = pytest.mark.skipif(not FIREFOX, reason="Firefox is not installed: apt-get install firefox-esr")
# Firefox would call the services of Mozilla. Without DNS, it reaches only the test's servers.
_OFFLINE = 'user_pref("network.dns.disabled", true); user_pref("network.proxy.type", 0);'


class Window:
    """A tab of Firefox. `problems` collects the errors that its scripts raise."""

    def __init__(self, socket: WebSocket, width: int) -> None:
        self._socket = socket
        self.problems: list[str] = []
        self._send("session.new", capabilities={})
        self._send("session.subscribe", events=["log.entryAdded"])
        self._tab = self._send("browsingContext.create", type="tab")["context"]
        self._send("browsingContext.setViewport", context=self._tab, viewport={"width": width, "height": 800})

    def goto(self, url: str) -> None:
        self._send("browsingContext.navigate", context=self._tab, url=url, wait="complete")

    def evaluate(self, expression: str) -> Any:
        """Return the value of an expression, if that is a string, a number or a boolean."""
        found = self._send("script.evaluate", expression=expression, target={"context": self._tab}, awaitPromise=True)
        assert found["type"] == "success", found
        return found["result"].get("value")

    def expect(self, text: str, selector: str = "body") -> None:
        """Wait until the first element that matches `selector` contains a text."""
        shown = f"document.querySelector({json.dumps(selector)})?.textContent ?? ''"
        until(lambda: text in self.evaluate(shown), f"{selector} shows {text}", BOUND_MS / 1000)

    def click(self, text: str) -> None:
        """Wait for an enabled link or button with this text, and click it."""
        controls = "[...document.querySelectorAll('a, button:enabled')]"
        clicked = (
            f"[{controls}.find((one) => one.textContent === {json.dumps(text)})].some((one) => one && !one.click())"
        )
        until(lambda: self.evaluate(clicked), f"the page has the control {text}", BOUND_MS / 1000)

    def _send(self, method: str, **parameters: object) -> Any:
        self._socket.send(json.dumps({"id": 1, "method": method, "params": parameters}))
        while (message := json.loads(self._socket.message()))["type"] == "event":
            # Firefox also logs each WebSocket that is closed while it connects.
            if message["params"]["type"] == "javascript" and "ws://" not in message["params"]["text"]:
                self.problems.append(message["params"]["text"])
        assert message["type"] == "success", message
        return message["result"]


@contextlib.contextmanager
def firefox(directory: Path, width: int = 1000) -> Iterator[Window]:
    """Run Firefox with a new profile in `directory`. Fail if a script raises an error."""
    assert FIREFOX is not None
    (profile := directory / "firefox").mkdir()
    (profile / "user.js").write_text(_OFFLINE)
    address = profile / "WebDriverBiDiServer.json"
    command = [FIREFOX, "--headless", "--no-remote", "--profile", str(profile), "--remote-debugging-port", "0"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            until(lambda: address.exists() and address.stat().st_size, "Firefox listens", BOUND_MS / 1000)
            port = json.loads(address.read_text())["ws_port"]
            with contextlib.closing(WebSocket(f"127.0.0.1:{port}", "/session")) as socket:
                yield (window := Window(socket, width))
        finally:
            process.terminate()
    assert not window.problems, window.problems
