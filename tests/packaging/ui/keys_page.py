"""Steps of a user on the Keys page."""

from playwright.sync_api import Page, expect

from tests.packaging.ui.browser import named


def edit(page: Page, old: str, new: str) -> None:
    named(page, "button", "Edit").click()
    text = named(page, "textbox", "Value")
    assert old in text.input_value()
    text.fill(text.input_value().replace(old, new, 1))


def save(page: Page, label: str = "Save") -> None:
    named(page.get_by_role("dialog"), "button", label).click()
    expect(page.get_by_role("dialog")).to_have_count(0)
