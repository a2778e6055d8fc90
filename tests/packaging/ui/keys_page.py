"""Steps of a user on the Keys page."""

import re

from playwright.sync_api import Locator, Page, expect

from raftkv.client import Client
from tests.packaging.ui.browser import named


def edit(page: Page, old: str, new: str) -> None:
    named(page, "button", "Edit").click()
    text = named(page, "textbox", "Value")
    assert old in text.input_value()
    text.fill(text.input_value().replace(old, new, 1))


def save(page: Page, label: str = "Save") -> None:
    named(page.get_by_role("dialog"), "button", label).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def refused(page: Page, reason: str, label: str = "Save") -> None:
    named(page.get_by_role("dialog"), "button", label).click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(reason)


def discard(page: Page) -> None:
    page.once("dialog", lambda question: question.accept())
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)


def open_last_change(page: Page, client: Client, key: str | bytes) -> None:
    """Click a key's newest version. Its number is ambiguous if an earlier test has used the key."""
    item = client.get(key)
    assert item is not None
    page.get_by_role("button", name=re.compile(rf"^Revision {item.revision:,}(?![\d,])")).click()


def changed_lines(page: Page) -> Locator:
    return page.locator("del, ins")


def search(page: Page, text: str, status: str) -> None:
    """Search, and wait until the status matches a pattern."""
    named(page, "searchbox", "Search").fill(text)
    page.keyboard.press("Enter")
    expect(page.get_by_role("search").get_by_role("status")).to_contain_text(re.compile(status))
