"""Runs the commands that serve pages, and Chromium."""

import base64
import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, Error, Locator, Page, Route, expect, sync_playwright

from raftkv.client import Client, Put
from tests.support.paths import ROOT
from tests.support.programs import stand_in
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment

_PROGRAMS = ("chromium-headless-shell", "chromium", "chromium-browser", "google-chrome")
"""The headless shell has Chromium's engine without its windows, and needs about half the processor time."""
CHROMIUM = next(filter(None, map(shutil.which, _PROGRAMS)), None)
MISSING = "Chromium is not installed: install it, for example with apt-get install chromium-headless-shell"
BOUND_MS = 120_000
OBJECTS = {
    one["key"]: base64.b64decode(one["value"])
    for one in json.loads((ROOT / "tests/unit/raftctl/kubernetes/data/cluster.json").read_text())
}
"""Values that a real Kubernetes API server stored."""
DEPLOYMENT = "/registry/deployments/shop/d"
DISABLED_FEATURES = (
    # Even a headless window loads the popups of its address bar, which takes more than a second of processor time.
    "WebUIOmniboxPopup",
    "WebUIOmniboxAimPopup",
    # This list replaces that of Playwright. These are its entries that concern navigation, input and background work.
    "AimEnabled",
    "AvoidUnnecessaryBeforeUnloadCheckSync",
    "DestroyProfileOnBrowserClose",
    "HttpsUpgrades",
    "MediaRouter",
    "OptimizationHints",
    "PaintHolding",
)


@contextlib.contextmanager
def _at_normal_priority(program: str | None) -> Iterator[str | None]:
    """Yield a program that runs this one. As root on Linux, Chromium raises its priority, and starves the members."""
    if program is None or sys.platform != "linux" or os.geteuid() != 0:
        yield program
        return
    with tempfile.TemporaryDirectory() as directory:
        command = shlex.join(["setpriv", "--bounding-set=-sys_nice", "--inh-caps=-sys_nice", program])
        script = Path(directory, "chromium")
        script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        script.chmod(0o700)
        yield str(script)


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Run a browser that resolves no names. Meanwhile, this thread cannot run another event loop."""
    expect.set_options(timeout=BOUND_MS)
    flags = ["--disable-gpu", "--disable-quic", "--no-proxy-server"]
    flags.append(f"--disable-features={','.join(DISABLED_FEATURES)}")
    flags.append("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
    # A page from `relay_requests` has no address, so Chromium would refuse its WebSockets to a local one.
    flags.append("--ip-address-space-overrides=127.0.0.1:0=public")
    with (
        _at_normal_priority(CHROMIUM) as program,
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=program, args=flags) as browser,
    ):
        yield browser


@contextlib.contextmanager
def tab(browser: Browser, width: int = 1000, height: int = 800, **options: Any) -> Iterator[Page]:
    """Open a tab. Fail if a script raises an error or violates the content security policy."""
    problems = []
    with browser.new_context(viewport={"width": width, "height": height}, **options) as context:
        context.set_default_timeout(BOUND_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(error.stack))
        page.on("console", lambda line: problems.extend(re.findall(".*Content Security Policy.*", line.text)))
        yield page
    assert not problems, problems


_static_files: dict[str, dict[str, Any]] = {}
"""Responses by URL, which has the token of its server. Each page loads about thirty of these files."""


def relay_requests(page: Page) -> None:
    """Let Playwright send the page's requests, except for WebSockets, which reconnect by themselves.

    Chromium aborts pending requests, even on loopback, whenever a network interface changes. Tests with namespaces or
    containers cause such changes all the time.
    """

    def relay(route: Route) -> None:
        # The server may close an idle connection just as Playwright reuses it, so each request gets its own.
        headers = route.request.headers | {"connection": "close"}
        # The tab or the server may be closed meanwhile.
        with contextlib.suppress(Error):
            if (url := route.request.url) in _static_files:
                route.fulfill(**_static_files[url])
                return
            response = route.fetch(timeout=0, headers=headers)
            if response.ok and url.endswith((".js", ".css")):
                _static_files[url] = {"headers": response.headers, "body": response.body()}
            route.fulfill(response=response)

    page.route(re.compile("^http:"), relay)


@contextlib.contextmanager
def serving(*command: str, **variables: str) -> Iterator[str]:
    """Run a command and yield the URL that it prints. It must then stop cleanly."""
    program = [stand_in.raftctl()] if command[0] == "raftctl" else [sys.executable, "-m", command[0]]
    arguments = [*program, *command[1:], *([] if "BROWSER" in variables else ["--no-browser"])]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True, env=environment(**variables)) as process:
        try:
            assert process.stdout is not None
            yield next(line.split()[1] for line in process.stdout if line.startswith("Open "))
        finally:
            process.terminate()
    assert process.returncode == (-signal.SIGTERM if command[0] == "raftctl" else 0)


def console(endpoints: str, *flags: str, **variables: str) -> contextlib.AbstractContextManager[str]:
    return serving("raftctl", "console", "--endpoints", endpoints, *LONG_TIMEOUTS, *flags, **variables)


def put_all(client: Client, pairs: Iterable[tuple[str, bytes]]) -> None:
    """Write keys in transactions of etcd's maximum length."""
    puts = (Put(key, value) for key, value in pairs)
    while batch := list(islice(puts, 128)):
        client.txn(then=batch)


def named(parent: Page | Locator, role: Any, name: str) -> Locator:
    """Find an element as a screen reader presents it."""
    return parent.get_by_role(role, name=name, exact=True)


def figure(page: Page, label: str) -> Locator:
    return named(page, "group", label).locator("strong")


def check_usable(page: Page) -> None:
    """Check that the page fits its window, and that a screen reader has a name for every control."""
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    controls = {"button", "link", "textbox", "combobox", "checkbox", "slider", "tree", "treeitem", "dialog", "image"}
    nodes = page.context.new_cdp_session(page).send("Accessibility.getFullAXTree")["nodes"]
    names = [node["name"]["value"] for node in nodes if node["role"]["value"] in controls]
    assert names
    assert all(names), names
