"""Fixtures for tests in a browser."""

import contextlib
from collections.abc import Callable, Iterator
from functools import cache

import pytest
from playwright.sync_api import Browser, Page

from raftkv.client import Client
from tests.packaging.ui.browser import CHROMIUM, MISSING, chromium, console, relay_requests, tab
from tests.support.programs.servers import serve

type Start = Callable[[str], tuple[Client, str]]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Spread the files that need a browser over the run, because three labs at once overload two cores."""
    files = dict.fromkeys(item.path for item in items)
    # In reverse, so that the long files of the lab do not delay the end.
    heavy = dict.fromkeys(item.path for item in reversed(items) if "browser" in getattr(item, "fixturenames", ()))
    places = {path: index / len(paths) for paths in (files, heavy) for index, path in enumerate(paths)}
    items.sort(key=lambda item: (places[item.path], item.path))


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """It ends with the module, because other modules run event loops of their own."""
    if CHROMIUM is None:
        pytest.skip(MISSING)
    with chromium() as running:
        yield running


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A tab of the minimum width. With reduced motion, it leaves the processors to the members."""
    with tab(browser, reduced_motion="reduce") as opened:
        relay_requests(opened)
        yield opened


@pytest.fixture(scope="module")
def start(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    """A function that returns a client and the console's URL for a kind of server, which it starts only once."""

    @cache
    def started(kind: str) -> tuple[Client, str]:
        endpoint = stack.enter_context(serve(kind, tmp_path_factory.mktemp(kind)))
        client = stack.enter_context(Client(endpoint, timeout=60, dial_timeout=30))
        return client, stack.enter_context(console(endpoint))

    with contextlib.ExitStack() as stack:
        yield started


@pytest.fixture
def client(start: Start, kind: str) -> Client:
    client, _ = start(kind)
    client.delete(prefix="")
    return client


@pytest.fixture
def url(start: Start, kind: str) -> str:
    return start(kind)[1]
