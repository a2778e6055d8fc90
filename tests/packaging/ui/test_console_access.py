"""The console with authentication: Users and roles, and what a restricted user sees."""

import re
import shlex
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from playwright.sync_api import Page, expect

from raftkv.client import Client
from tests.packaging.ui.browser import check_usable, console, figure, named, put_all
from tests.packaging.ui.keys_page import edit, save, search
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.servers import SLOW_KINDS, serve
from tests.support.programs.zygote import raftctl


class Secured(NamedTuple):
    endpoint: str
    root: Client
    ann: str
    """The URL of a console of ann, who may read /app/ and /flag, and use /locks/."""


@pytest.fixture(scope="module", params=SLOW_KINDS)
def secured(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    with serve(request.param, tmp_path_factory.mktemp("server"), flags=["--bcrypt-cost=4"]) as endpoint:
        with Client(endpoint, timeout=CALL_SECONDS, dial_timeout=30) as client:
            put_all(client, [(key, b"1") for key in ("/app/a", "/app/b", "/flag", "/secret/a", "top")])
            auth = client.auth
            for role in ("reader", "locker"):
                auth.add_role(role)
            auth.grant_permission("reader", "read", prefix="/app/")
            auth.grant_permission("reader", "read", "/flag")
            auth.grant_permission("locker", "readwrite", prefix="/locks/")
            for user, roles in (("root", ["root"]), ("ann", ["reader", "locker"])):
                auth.add_user(user, "s3cret")
                for role in roles:
                    auth.grant_role(user, role)
            auth.enable()
        with (
            Client(endpoint, user="root", password="s3cret", timeout=CALL_SECONDS, dial_timeout=30) as root,
            console(endpoint, "--user=ann:s3cret") as url,
        ):
            yield Secured(endpoint, root, url)


def test_users_and_roles_follow_changes_and_say_who_may_use_a_key(page: Page, secured: Secured) -> None:
    auth = secured.root.auth
    auth.add_user("bob", "s3cret")
    auth.grant_role("bob", "locker")
    with console(secured.endpoint, "--user=root:s3cret") as url:
        page.goto(url + "#access")
        expect(named(page, "row", "bob locker")).to_be_visible()
        assert "root" not in auth.roles()
        expect(named(page, "row", "root everything")).to_be_visible()
        rows = named(page, "region", "Access to a key").locator("tbody tr")
        root = "rootyes as rootyes as root"
        for key, ann, bob in (("/flag", "yes as readerno", "nono"), ("/locks/x", *["yes as locker" * 2] * 2)):
            named(page, "textbox", "Key").fill(key)
            page.keyboard.press("Enter")
            expect(rows).to_have_text([f"ann{ann}", f"bob{bob}", root])
        auth.revoke_role("bob", "locker")
        expect(named(page, "row", "bob")).to_be_visible()
        expect(rows.nth(1)).to_have_text("bobnono")
        check_usable(page)


def test_a_restricted_user_sees_what_she_may_read(page: Page, secured: Secured) -> None:
    page.goto(secured.ann + "#keys")
    expect(page.get_by_role("treeitem")).to_have_text(["/3", "app/2", "flag"])
    expect(page.get_by_text("Only what your user may read")).to_be_visible()
    page.goto(secured.ann + "#space?prefix=")
    expect(figure(page, "Keys")).to_have_text("3")
    named(page, "link", "Changes").click()
    expect(figure(page, "Received")).to_have_text("0")
    put_all(secured.root, [(key, b"1") for key in ("/app/a", "/secret/a", "/flag")])
    expect(page.get_by_role("main").get_by_role("link")).to_have_text(["/flag", "/app/a"])
    named(page, "link", "Users and roles").click()
    expect(named(page, "row", "ann locker, reader")).to_be_visible()
    expect(page.get_by_text("Listing the others needs a --user who has the role root.")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_empty()


def test_a_restricted_user_searches_what_she_may_read(page: Page, secured: Secured) -> None:
    hits = named(page, "group", "Hits").get_by_role("button")
    # These need several pages, which end inside one range of hers and continue in the next.
    keys = [f"/{folder}/z{number:03}" for folder in ("app", "hidden", "locks") for number in range(400)]
    put_all(secured.root, [(key, b"needle" if key.endswith(("000", "399")) else b"") for key in keys])
    try:
        page.goto(secured.ann + "#keys")
        search(page, "needle", r"^4 hits in 803 keys.*User ann may not read the other keys\.")
        expect(hits).to_have_text(["/app/z000", "/app/z399", "/locks/z000", "/locks/z399"])
        hits.last.click()
        expect(named(page, "group", "Value")).to_have_text("needle")
        page.goto(secured.ann + "#keys?prefix=/app/")
        expect(hits).to_have_count(0)
        search(page, "needle", r"^2 hits in 402 keys below /app/, at revision [\d,]+\. $")
        page.goto(secured.ann + "#keys?prefix=/hidden/")
        expect(hits).to_have_count(0)
        search(page, "needle", "User ann may not read any key with the prefix /hidden/")
        expect(hits).to_have_count(0)
    finally:
        for folder in ("app", "hidden", "locks"):
            secured.root.delete(prefix=f"/{folder}/z")


def test_a_restricted_user_follows_a_lock_whose_lease_has_a_key_of_root(page: Page, secured: Secured) -> None:
    holder = named(page, "region", "Locks and elections").get_by_role("cell").nth(1)
    with secured.root.lock("/locks/db", ttl=600, owner="first") as held:
        page.goto(secured.ann + "#leases")
        expect(holder).to_have_text("first")
        other = secured.root.lease(600)
        secured.root.put("/secret/attached", "", lease=other.id)
        secured.root.put(f"/locks/db/{other.id:x}", "second", lease=other.id)
        secured.root.put("/secret/more", "", lease=held.lease.id)
    expect(holder).to_have_text("second")
    expect(named(page, "region", "Leases")).to_contain_text("Start the console with a --user who has the role root.")
    page.reload()
    expect(holder).to_have_text("second")
    expect(page.get_by_role("alert")).to_be_empty()
    other.revoke()


def test_a_refusal_names_the_right_and_a_command_that_grants_it(page: Page, secured: Secured) -> None:
    def follow(text: str) -> None:
        words = shlex.split(re.search(r"^raftctl (.*)$", text, re.MULTILINE)[1].replace("ROLE", "extra"))
        assert raftctl(*words, "--user=root:s3cret", *LONG_TIMEOUTS).status == 0

    secured.root.auth.add_role("extra")
    secured.root.auth.grant_role("ann", "extra")
    page.goto(secured.ann + "#keys?prefix=/secret/")
    expect(page.get_by_role("alert")).to_contain_text("User ann may not read any key with the prefix /secret/.")
    follow(page.get_by_role("alert").inner_text())
    named(page, "treeitem", "a").click()
    expect(page.get_by_role("alert")).to_be_empty()
    edit(page, "1", "2")
    named(page, "button", "Save").click()
    refusal = page.get_by_text("User ann may not write the key /secret/a.")
    follow(refusal.text_content())
    save(page)
    assert secured.root.get("/secret/a").value == b"2"
    secured.root.auth.delete_role("extra")
