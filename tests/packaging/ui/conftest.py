"""Fixtures for tests in a browser."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page

from tests.packaging.ui.browser import CHROMIUM, MISSING, chromium, relay_requests, tab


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
