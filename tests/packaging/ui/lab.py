"""Uses the lab's page, and reads its event log."""

import contextlib
import http.client
import json
import re
import urllib.request
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Page, ViewportSize, expect

from raftkv.lab.stage import Scene
from raftkv.testing import until
from tests.packaging.ui.browser import named
from tests.support.websocket import first_message

type Event = dict[str, Any]
SMALL_LAPTOP: ViewportSize = {"width": 1366, "height": 650}
"""The part of a screen of 768 rows that a browser leaves to the page."""


def fetch_events(url: str) -> list[Event]:
    """Return all events so far."""
    return list(first_message(url + "api/events")["events"])


def request(url: str, body: object = None, headers: dict[str, str] | None = None) -> http.client.HTTPResponse:
    """Send a GET, or a POST with a JSON body, and return the response whatever its status."""
    parts = urlsplit(url)
    with contextlib.closing(http.client.HTTPConnection(parts.netloc, timeout=120)) as connection:
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, f"{parts.path}?{parts.query}", text, headers or {})
        return connection.getresponse()


def call(url: str, name: str, **arguments: object) -> Any:
    """Make a call of the page without a browser, and return its result."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{url}api/{name}", json.dumps(arguments).encode(), timeout=400) as response:
        return json.load(response)


def endpoints_of(url: str) -> str:
    """Return the endpoints of the lab's members."""
    return ",".join(call(url, "session")["endpoints"])


def having(events: list[Event], **fields: object) -> list[Event]:
    return [event for event in events if fields.items() <= event.items()]


def latest(url: str, track: str) -> Event:
    """Return the current state of a track."""
    return having(fetch_events(url), track=track)[-1]


def state(url: str, member: str) -> Event:
    """Return the last state that a member reported itself."""
    return until(lambda: [event for event in having(fetch_events(url), track=member) if "id" in event], pause=0.3)[-1]


def select(page: Page, member: str) -> None:
    page.get_by_role("button", name=re.compile(f"^{member}: ")).press("Enter")
    expect(page.get_by_text(f"Member {member}")).to_be_visible()


def overflowing(page: Page, parts: str = "html, .card, .card header, .side") -> list[str]:
    """Return those of these parts of the page that would have to be scrolled.

    Wait until the page is current, because a stall of the lab adds a banner that takes room.
    """
    measure = """all => document.querySelector(".stale") ? null : {
      cut: all
        .filter(one => one.scrollHeight > one.clientHeight || one.scrollWidth > one.clientWidth)
        .map(one => one.ariaLabel ?? one.tagName),
    }"""
    return list(until(lambda: page.locator(parts).evaluate_all(measure), "the page is current")["cut"])


def press(page: Page, label: str, status: int = 200, key: str = "") -> None:
    """Click a button, or press a key on it, and wait until its action is complete.

    `relay_requests` only works during calls of Playwright, so a request that is not awaited may never be sent.
    """
    button = named(page, "button", label)
    expect(button).to_be_enabled()
    with page.expect_response(re.compile("/api/(act|undo|play|write|traffic)$"), timeout=400_000) as response:
        if key:
            button.press(key)
        else:
            button.click()
    assert response.value.status == status, response.value.text()


def play(page: Page, scene: Scene) -> None:
    """Run a scene, and wait until the page has ticked everything to look for."""
    named(page, "navigation", "Scenes").get_by_role("button", name=scene.title).click()
    press(page, scene.action)
    expect(named(page, "button", "Replay")).to_be_visible()
    expect(page.locator(".steps .seen")).to_contain_text(list(scene.look_for))
