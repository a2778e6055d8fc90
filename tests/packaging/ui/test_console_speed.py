"""The console with many keys and many changes. Times are what a user waits for, so the machine must be idle."""

import asyncio
import contextlib
import time
import timeit
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page

from raftkv.client import AsyncClient, Client
from tests.packaging.ui.browser import DEPLOYMENT, OBJECTS, console, figure, named, put_all, tab
from tests.support.programs.servers import KINDS, serve

pytestmark = [pytest.mark.soak, pytest.mark.parametrize("kind", KINDS)]
RATE, SECONDS = 1000, 20
# Playwright's own waiting backs off to half a second, and its queries by role take as much processor time as the page.
SHOWN = """async (text) => {
  const deadline = performance.now() + 10_000;
  const frame = () => new Promise(requestAnimationFrame);
  while (!document.body.textContent.includes(text) && performance.now() < deadline) await frame();
  await frame();
}"""


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A tab that sends its own requests, like that of a user."""
    with tab(browser) as opened:
        yield opened


@contextlib.contextmanager
def within_a_second(page: Page, what: str, text: str, plus: float = 0) -> Iterator[None]:
    """Measure from the start of the block until the page has drawn a text. `plus` seconds are allowed in addition."""
    started = time.monotonic()
    yield
    page.evaluate(SHOWN, text)
    seconds = time.monotonic() - started
    print(f"{what}: {seconds:.2f} s of {1 + plus:.2f} s")
    assert seconds < 1 + plus


@pytest.mark.parametrize("count", [100_000, 1_000_000])
def test_many_keys(page: Page, tmp_path: Path, kind: str, count: int) -> None:
    """Half of the keys are in one folder, and the others in 50 folders with 100 folders each."""
    value, half = OBJECTS[DEPLOYMENT] if count == 100_000 else b"small", count // 2
    with serve(kind, tmp_path) as endpoint, Client(endpoint, timeout=60) as client, console(endpoint) as url:
        put_all(client, ((f"/registry/events/e{n:06}", value) for n in range(half)))
        put_all(client, ((f"/registry/kind{n % 50:02}/ns{n // 50 % 100:02}/o{n}", value) for n in range(half)))
        print(f"\n{kind}, {count:,} values of {len(value)} bytes")
        # etcd visits all keys of a range whatever its limit, and the first page needs two such requests.
        scan = timeit.timeit(lambda: client.range(prefix="", limit=1), number=1) if count > 100_000 else 0
        with within_a_second(page, "load the page", f"events/{half:,}", plus=2 * scan):
            page.goto(url + "#keys")
        with within_a_second(page, "open the largest folder", "e000003"):
            page.get_by_text("events/").click()
        with within_a_second(page, "show a value", "created at"):
            page.get_by_text("e000003").click()
        with within_a_second(page, "scroll to the next page", "e000105"):
            page.get_by_role("tree").evaluate("tree => tree.scrollTop = 90 * 28")
        with within_a_second(page, "filter", f"ns19/{half // 5000}"):
            named(page, "textbox", "Prefix").fill("/registry/kind49/")
            page.keyboard.press("Enter")


async def write(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60) as client, asyncio.TaskGroup() as puts:
        started = time.monotonic()
        for number in range(RATE * SECONDS):
            if number % 20 == 0:
                await asyncio.sleep(started + number / RATE - time.monotonic())
            puts.create_task(client.put(f"live/{number}", OBJECTS[DEPLOYMENT]))


@pytest.mark.parametrize("view", ["changes", "keys"])
def test_a_thousand_changes_per_second(page: Page, tmp_path: Path, kind: str, view: str) -> None:
    with serve(kind, tmp_path) as endpoint, console(endpoint) as url, ThreadPoolExecutor() as pool:
        with Client(endpoint) as client:
            client.put("live/0", "")
        page.goto(f"{url}#{view}")
        counter = figure(page, "Received") if view == "changes" else page.get_by_role("treeitem", name="live/")
        counter.wait_for()
        started = time.monotonic()
        pool.submit(asyncio.run, write(endpoint)).result()
        assert time.monotonic() - started < SECONDS + 1, "the writes were too slow"
        total = f"{'Received' if view == 'changes' else 'live/'}{RATE * SECONDS:,}"
        with within_a_second(page, f"\n{kind}, {view}: last change shown", total):
            pass
