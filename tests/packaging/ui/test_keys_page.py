"""The Keys page of `raftctl console` in a browser, with raftkv and with etcd."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Dialog, Page, expect

from raftctl.kubernetes import cbor
from raftctl.kubernetes.compression import compress
from raftctl.kubernetes.encryption import read_keyring
from raftctl.kubernetes.objects import decode
from raftkv.client import Client
from raftkv.testing import until
from tests.packaging.ui.browser import DEPLOYMENT, OBJECTS, check_usable, console, figure, named, put_all
from tests.packaging.ui.keys_page import changed_lines, discard, edit, open_last_change, refused, save, search
from tests.support.builders import registry
from tests.support.programs.processes import cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.servers import SLOW_KINDS, serve
from tests.support.programs.zygote import raftctl

# For tests of the page's own logic, one kind of server is enough.
one_server = pytest.mark.parametrize("kind", ["raftkv"])
both_servers = pytest.mark.parametrize("kind", SLOW_KINDS)


@both_servers
def test_the_tree_works_with_the_keyboard_and_follows_changes(page: Page, client: Client, url: str) -> None:
    put_all(client, [("a/1", b"one"), ("a/2", b"two"), ("b/1", b"")])
    page.goto(url + "#keys")
    expect(named(page, "treeitem", "a/, 2 keys")).to_be_visible()
    page.get_by_role("tree").press("ArrowRight")
    expect(named(page, "treeitem", "2")).to_be_visible()
    for key in ("ArrowDown", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    expect(named(page, "group", "Value")).to_have_text("two")
    put_all(client, [("a/15", b""), ("a/2", b"changed"), ("c/d/e", b"")])
    client.delete("b/1")
    expect(page.get_by_role("treeitem")).to_have_text(["a/3", "1", "15", "2", "c/1"])
    expect(named(page, "group", "Value")).to_have_text("changed")
    check_usable(page)


@one_server
def test_a_large_folder_loads_while_it_is_scrolled(page: Page, client: Client, url: str) -> None:
    put_all(client, [("/only/a/1", b""), *((f"/only/k{number:03}", b"") for number in range(250))])
    page.goto(url + "#keys")
    expect(page.get_by_role("treeitem")).to_contain_text(["/251", "only/251", "a/1", "k000"])
    until(lambda: page.get_by_role("tree").press("End") or named(page, "treeitem", "k249").count())
    expect(named(page, "treeitem", "k249")).to_have_attribute("aria-posinset", "251")
    assert page.get_by_role("treeitem").count() < 60


@one_server
def test_changes_while_a_folder_loads_are_counted_once(page: Page, client: Client, url: str) -> None:
    def between_changes(route: Any) -> None:
        client.put("a/before", "")
        response = route.fetch()
        put_all(client, [("a/after", b""), ("b", b"")])
        page.wait_for_timeout(300)
        route.fulfill(response=response)

    client.put("c", "")
    page.route("**/api/children", between_changes, times=1)
    page.goto(url + "#keys")
    expect(page.get_by_role("treeitem")).to_have_text(["a/2", "b", "c"])


@one_server
def test_a_typed_url_opens_the_key_that_it_spells_and_survives_a_reload(page: Page, client: Client, url: str) -> None:
    keys = {"süd/é": "süd/é".encode(), "日本/😀": "日本/😀".encode(), r"s\xfcd/\xe9": b"s\xfcd/\xe9", "a/b?c": b"a/b?c"}
    for text, key in keys.items():
        client.put(key, f"value of {text}")
    for text in keys:
        folder, _, name = text.partition("/")
        page.goto(f"{url}#keys?prefix={folder}/&key={text}")
        expect(named(page, "group", "Value")).to_have_text(f"value of {text}")
        page.reload()
        expect(named(page, "group", "Value")).to_have_text(f"value of {text}")
        expect(named(page, "textbox", "Prefix")).to_have_value(f"{folder}/")
        expect(page.get_by_role("treeitem").last).to_contain_text(name)
    page.goto(f"{url}#space?prefix=süd/")
    named(page, "link", "süd/é").click()
    expect(named(page, "group", "Value")).to_have_text("value of süd/é")
    client.put(long := "k" * 200_000, "value of a long key")
    page.goto(f"{url}#keys?key={long}")
    expect(named(page, "group", "Value")).to_have_text("value of a long key")


@one_server
def test_a_compressed_cbor_object_keeps_its_encoding(page: Page, client: Client, url: str) -> None:
    stored = compress(cbor.dump(decode(OBJECTS["/registry/example.com/gadgets/shop/g"])))
    client.put("/registry/example.com/gadgets/shop/g", stored)
    page.goto(f"{url}#keys?key=/registry/example.com/gadgets/shop/g")
    edit(page, "  name: g\n", "  name: g\n  labels: {tier: 2}\n")
    named(page, "button", "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("metadata.labels.tier: 2 is not a string")
    page.once("dialog", lambda question: question.accept())
    page.keyboard.press("Escape")
    edit(page, "f: 1.5", "f: 2.5")
    save(page)
    expect(named(page, "group", "Value")).to_contain_text("f: 2.5")
    expected = decode(stored)
    expected["spec"]["f"] = 2.5
    expected["metadata"]["generation"] += 1
    assert client.get("/registry/example.com/gadgets/shop/g").value == compress(cbor.dump(expected))


def test_an_encrypted_secret_stays_encrypted(page: Page, tmp_path: Path) -> None:
    key, plain = b"/registry/secrets/shop/login", registry.stored("Secret", "shop/login", body={"data": {"a": "b2xk"}})
    config = registry.write_configuration(tmp_path / "config", registry.provider("aesgcm", "k"))
    (cipher,) = read_keyring(Path(config)).providers("secrets", "")
    with serve("raftkv", tmp_path / "server") as endpoint, Client(endpoint, timeout=60, dial_timeout=30) as client:
        revision = client.put(key, cipher.encrypt(key, plain))
        with console(endpoint) as url:
            page.goto(f"{url}#keys?key={key.decode()}")
            expect(page.get_by_text("encrypted with aesgcm v1 k")).to_be_visible()
            search(page, "old", "0 hits in 1 key.*1 value could not be decoded")
            named(page, "button", "Edit").click()
            named(page, "textbox", "Value").fill(plain.hex())
            named(page, "button", "Save").click()
            expect(page.get_by_role("dialog")).to_contain_text("would be stored in plain text")
            page.once("dialog", lambda question: question.accept())
            page.keyboard.press("Escape")
            expect(page.get_by_role("dialog")).to_have_count(0)
        assert client.get(key).revision == revision
        with console(endpoint, "--encryption-config", config) as url:
            page.goto(f"{url}#keys?key={key.decode()}")
            search(page, "old", "1 hit in 1 key")
            edit(page, "a: b2xk", "a: bmV3")
            theirs = client.put(key, cipher.encrypt(key, plain.replace(b"b2xk", b"eHl6")))
            refused(page, "Merge this change")
            expect(changed_lines(page)).to_have_text(["-  a: b2xk", "+  a: eHl6"])
            save(page, f"Replace revision {theirs:,}")
            open_last_change(page, client, key)
            expect(changed_lines(page)).to_have_text(["-  a: '*** (before)'", "+  a: '*** (after)'"])
        assert cipher.decrypt(key, client.get(key).value) == plain.replace(b"b2xk", b"bmV3")


@both_servers
def test_a_kubernetes_object_is_edited_as_yaml_and_has_a_history(page: Page, client: Client, url: str) -> None:
    first = client.put(DEPLOYMENT, OBJECTS[DEPLOYMENT])
    expected = decode(OBJECTS[DEPLOYMENT])
    old = f"replicas: {expected['spec']['replicas']}"
    page.goto(f"{url}#keys?key={DEPLOYMENT}")
    edit(page, old, "replicaz: 7")
    named(page, "button", "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("spec.replicaz: there is no such field")
    check_usable(page)
    page.once("dialog", lambda question: question.accept())
    page.keyboard.press("Escape")
    for before, after in ((old, "replicas: 7"), ("replicas: 7", "replicas: 8")):
        edit(page, before, after)
        save(page)
        expect(named(page, "group", "Value")).to_contain_text(after)
    expected["spec"]["replicas"] = 8
    expected["metadata"]["generation"] = 3
    assert client.get(DEPLOYMENT).value.startswith(b"k8s\0")
    assert decode(client.get(DEPLOYMENT).value) == expected

    open_last_change(page, client, DEPLOYMENT)
    expect(page.locator("del, ins")).to_have_text(
        ["- generation: 2", "+ generation: 3", "- replicas: 7", "+ replicas: 8"]
    )
    page.get_by_role("combobox").select_option(f"revision {first:,}")
    expect(page.locator("del, ins")).to_have_text(["- generation: 1", "+ generation: 3", f"- {old}", "+ replicas: 8"])
    client.admin.compact(client.put("other", ""))
    named(page, "button", "Current value").click()
    expect(page.get_by_text("Earlier versions were compacted.")).to_be_visible()


@both_servers
def test_a_concurrent_change_is_not_lost(page: Page, client: Client, url: str) -> None:
    lease = client.lease(3600).id
    client.put("k", "first")
    page.goto(url + "#keys?key=k")
    edit(page, "first", "mine")
    revision = client.put("k", "theirs", lease=lease)
    named(page, "button", "Save").click()
    expect(page.locator("del, ins")).to_have_text(["-first", "+theirs"])
    assert client.get("k").value == b"theirs"
    save(page, f"Replace revision {revision:,}")
    assert (client.get("k").value, client.get("k").lease) == (b"mine", lease)

    expect(named(page, "group", "Value")).to_have_text("mine")
    named(page, "button", "Delete").click()
    client.put("k", "again")
    named(page.get_by_role("dialog"), "button", "Delete").click()
    expect(page.get_by_role("dialog")).to_contain_text("nothing was written")
    assert client.get("k").value == b"again"


@one_server
def test_binary_keys_and_values_keep_their_bytes(page: Page, client: Client, url: str) -> None:
    client.put(b"\xff\0", b"a\r\n\0")
    page.goto(url + "#keys")
    named(page, "treeitem", r"\xff\x00").click()
    edit(page, "61 0d", "text")
    refused(page, "Enter two hexadecimal digits per byte, such as")
    discard(page)
    edit(page, "61 0d", "fe 0d")
    save(page)
    assert client.get(b"\xff\0").value == b"\xfe\r\n\0"
    named(page, "button", "New key").click()
    named(page, "textbox", "Key").fill(r"é\x01")
    named(page, "textbox", "Value").fill("ü")
    save(page)
    assert client.get("é\1").value == "ü".encode()
    expect(named(page, "group", "Value")).to_have_text("ü")
    named(page, "button", "Delete").click()
    save(page, "Delete")
    assert client.get("é\1") is None


@one_server
def test_saving_works_while_many_tabs_follow_changes(page: Page, client: Client, url: str) -> None:
    """A browser opens at most six HTTP/1.1 connections to a host, for all its tabs together."""
    client.put("k", "first")
    page.unroute_all()
    page.goto(url + "#keys?key=k")
    edit(page, "first", "second")
    others = [page.context.new_page() for _ in range(6)]
    for other in others:
        other.goto(url + "#changes")
        expect(figure(other, "Received")).to_have_text("0")
    save(page)
    for other in others:
        expect(figure(other, "Received")).to_have_text("1")


@one_server
def test_a_draft_is_not_discarded_without_asking(page: Page, client: Client, url: str) -> None:
    def refuse(question: Dialog) -> None:
        asked.append(question.type)
        question.dismiss()

    asked: list[str] = []
    page.on("dialog", refuse)
    client.put("k", '{"a":1,"b":2}')
    page.goto(url + "#keys?key=k")
    edit(page, "2", "2")
    page.keyboard.press("Escape")
    expect(page.get_by_role("dialog")).to_have_count(0)
    edit(page, "2", "3")
    for _ in range(3):
        page.keyboard.press("Escape")
    named(page, "button", "Cancel").click()
    with page.expect_event("dialog"):
        page.evaluate("setTimeout(() => location.reload())")
    assert asked == ["confirm"] * 4 + ["beforeunload"]
    save(page)
    assert client.get("k").value == b'{"a":1,"b":3}'
    open_last_change(page, client, "k")
    expect(page.locator("del, ins")).to_have_text(['- "b": 2', '+ "b": 3'])


@one_server
def test_delete_never_removes_a_version_that_is_not_shown(page: Page, client: Client, url: str) -> None:
    client.put("k", "first")
    client.put("k", "second")
    page.goto(url + "#keys?key=k")
    open_last_change(page, client, "k")
    expect(changed_lines(page)).to_have_text(["-first", "+second"])
    revision = client.put("k", "unseen")
    expect(page.get_by_text("not the current value")).to_be_visible()
    named(page, "button", "Delete").click()
    refused(page, "unseen", "Delete")
    assert client.get("k").value == b"unseen"
    save(page, f"Delete revision {revision:,}")
    assert client.get("k") is None


@one_server
def test_bytes_that_are_not_edited_stay(page: Page, client: Client, url: str) -> None:
    metadata = '"metadata": {"name": "w", "uid": "1", "creationTimestamp": "2026-01-01T00:00:00Z"}'
    manifest = f'{{\n  "kind": "Widget",\n  "apiVersion": "example.com/v1",\n  {metadata},\n  "v": 1.10, "a": "old"\n}}'
    numbers = '"long":0.1234567890123456789012,"short":1.10,"wide":123456789012345678901234567890'
    values = {
        "/backup/w.json": manifest,
        "/crlf": "a\r\nold\r\n",
        "/mixed": "\ufeff\na\r\nb\rold\n\x1b[31mred\x1b[0m\x7f\r\n\r\n",
        "/registry/example.com/widgets/w": '{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"w"},'
        f'"spec":{{"a":"old",{numbers}}}}}\n',
    }
    for key, value in values.items():
        client.put(key, value)
        page.goto(f"{url}#keys?key={key}")
        expect(named(page, "heading", key)).to_be_visible()
        edit(page, "old", "new")
        save(page)
        assert client.get(key).value == value.replace("old", "new").encode()
    page.goto(url + "#keys?key=/mixed")
    expect(page.locator(r'[data-escape="\\x1b"]')).to_have_count(2)
    # Its carriage returns do not make the text count as changed.
    named(page, "button", "Edit").click()
    named(page, "button", "Cancel").click()
    expect(page.get_by_role("dialog")).to_have_count(0)


@one_server
def test_every_conflict_shows_the_other_change(page: Page, client: Client, url: str) -> None:
    client.put("k", "a\r\nb\nc")
    page.goto(url + "#keys?key=k")
    edit(page, "a", "mine")
    client.admin.compact(client.put("k", "a\r\nb\ntheirs"))
    refused(page, "Merge this change")
    expect(changed_lines(page)).to_have_text(["-c", "+theirs"])
    label = page.get_by_role("button", name="Replace revision").inner_text()
    revision = client.put("k", b"\xff")
    refused(page, "ff", label)
    client.delete("k")
    refused(page, "The key was deleted", f"Replace revision {revision:,}")
    save(page, "Create again")
    assert client.get("k").value == b"mine\r\nb\nc"

    named(page, "button", "New key").click()
    named(page, "textbox", "Key").fill("k")
    refused(page, "mine")
    named(page, "textbox", "Key").fill("other")
    save(page)
    assert (client.get("k").version, client.get("other").version) == (1, 1)


@one_server
def test_a_new_key_is_what_was_typed_and_is_revealed(page: Page, client: Client, url: str) -> None:
    put_all(client, [("a", b""), *((f"b/{number:03}", b"") for number in range(450)), ("b/z/1", b""), ("b/z/2", b"")])
    page.goto(url + "#keys?key=b/z/2")
    selected = page.get_by_role("treeitem", selected=True)
    expect(selected).to_have_text("2")
    expect(selected).to_be_in_viewport()
    for typed, stored in ((r"new/C:\x64\dir", r"new/C:\x64\dir"), (r"C:\x5cx86", r"C:\x86")):
        named(page, "button", "New key").click()
        folder = named(page, "textbox", "Key").input_value()
        page.keyboard.type(typed)
        save(page)
        assert client.get(folder + stored)
        expect(selected).to_have_text(typed.removeprefix("new/"))
        expect(selected).to_be_in_viewport()
    assert folder == "b/z/new/"
    named(page, "button", "New key").click()
    page.keyboard.type(r"C:\x86")
    expect(page.get_by_role("dialog")).to_contain_text(r"For that text itself, type \x5cx86.")


@one_server
def test_the_selected_key_is_followed_outside_the_filter(page: Page, client: Client, url: str) -> None:
    put_all(client, [("a/1", b"old"), ("b/1", b"")])
    page.goto(url + "#keys?key=a/1")
    named(page, "textbox", "Prefix").fill("b/")
    page.keyboard.press("Enter")
    expect(page.get_by_role("treeitem")).to_have_text(["1"])
    expect(named(page, "group", "Value")).to_have_text("old")
    client.put("a/1", "new")
    expect(named(page, "group", "Value")).to_have_text("new")
    named(page, "button", "New key").click()
    named(page, "textbox", "Key").fill("c/outside")
    save(page)
    expect(page.get_by_role("treeitem", selected=True)).to_have_text("outside")


@both_servers
def test_the_history_and_its_diffs_are_those_of_raftctl(page: Page, client: Client, url: str) -> None:
    client.admin.compact(client.put("other", ""))
    for value in (*map(str, range(11)), '{"a":1}', "x\r\n\x1b[1m", None, b"\xff", None, "again"):
        client.put("life", value) if value else client.delete("life")
    printed = raftctl("--endpoints", client.endpoints[0], *LONG_TIMEOUTS, "history", "life").stdout.decode()
    changes = re.findall(r"^\+\+\+ .*\trevision (\d+)\n((?:[-+@ ](?!-- ).*\n)*)", printed, re.MULTILINE)
    assert len(changes) == 17
    page.goto(url + "#keys?key=life")
    entries = named(page, "navigation", "History").get_by_role("button", name="Revision")
    expect(entries).to_have_count(15)
    named(page, "button", "Earlier…").click()
    expect(entries).to_contain_text([f"Revision {int(revision):,}" for revision, _ in changes])
    expect(page.get_by_text("Earlier versions were compacted.")).to_be_visible()
    expect(entries.filter(has_text="deleted")).to_have_count(2)
    for index, (_, lines) in enumerate(changes[:6]):
        entries.nth(index).click()
        expect(named(page, "group", "Difference")).to_have_text(lines)


@one_server
def test_managed_fields_are_folded_and_kept_in_a_narrow_window(page: Page, client: Client, url: str) -> None:
    client.put(DEPLOYMENT, OBJECTS[DEPLOYMENT], lease=client.lease(3600, lease_id=0xABC))
    page.set_viewport_size({"width": 700, "height": 800})
    page.goto(f"{url}#keys?key={DEPLOYMENT}")
    expect(page.get_by_text("lease 0000000000000abc")).to_be_visible()
    assert "managedFields" not in named(page, "group", "Value").inner_text()
    expect(named(page, "group", "managedFields")).to_be_hidden()
    named(page, "checkbox", "Show managedFields").check()
    edit(page, "replicas: ", "replicas: 7")
    check_usable(page)
    save(page)
    expect(named(page, "group", "Value")).to_contain_text("replicas: 7")
    expect(named(page, "group", "managedFields")).to_contain_text("manager: ")
    before, after = (decode(value)["metadata"] for value in (OBJECTS[DEPLOYMENT], client.get(DEPLOYMENT).value))
    assert after["managedFields"] == before["managedFields"]
    expect(named(page, "button", "Delete")).to_be_in_viewport(ratio=1)


@one_server
def test_a_search_finds_what_grep_finds_and_opens_a_hit(page: Page, client: Client, url: str) -> None:
    put_all(client, [*OBJECTS.items(), ("z/replicas: ", b""), *((f"many/{number}", b"") for number in range(1100))])
    grep = raftctl("--endpoints", client.endpoints[0], *LONG_TIMEOUTS, "get", "--grep", "replicas: ", "--keys-only")
    expected = list(filter(None, grep.stdout.decode().splitlines()))
    hits = named(page, "group", "Hits").get_by_role("button")
    page.goto(url + "#keys")
    search(page, "replicas: ", f"^{len(expected)} hits in {len(OBJECTS) + 1101:,} keys")
    expect(hits).to_have_text(expected)
    named(page, "button", DEPLOYMENT).click()
    expect(page.get_by_role("treeitem", selected=True)).to_have_text("d")
    expect(named(page, "group", "Value")).to_contain_text("kind: Deployment")
    check_usable(page)
    named(page, "textbox", "Prefix").fill("many/")
    page.keyboard.press("Enter")
    search(page, "many", "^1,000 hits in 1,000 of 1,100 keys below many/.*The search stopped here")


@one_server
def test_a_search_shows_its_progress_and_can_be_cancelled(page: Page, client: Client, url: str) -> None:
    def first_message_only(socket: Any) -> None:
        def forward(message: str) -> None:
            received.append(json.loads(message))
            if len(received) == 1:
                socket.send(message)

        server = socket.connect_to_server()
        server.on_message(forward)
        server.on_close(lambda *_: None)
        socket.on_close(lambda *_: closed.append(True))

    received, closed = [], []
    put_all(client, ((f"k{number:04}", b"") for number in range(2000)))
    page.route_web_socket(re.compile("api/search"), first_message_only)
    page.goto(url + "#keys")
    search(page, "k0000", r"^1 hit in [\d,]+ of 2,000 keys")
    expect(page.get_by_role("progressbar")).to_have_attribute("value", str(received[0]["done"]))
    named(page, "button", "Cancel").click()
    expect(page.get_by_role("search").get_by_role("status")).to_contain_text("Cancelled.")
    until(lambda: page.wait_for_timeout(20) or closed)
    expect(named(page, "group", "Hits")).to_have_text("k0000")


def test_the_page_outlasts_a_member_that_hangs_or_stops(page: Page, tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running, running.client() as client, console(running.endpoints) as url:
        (member,) = running.members
        put_all(client, [("a/1", b""), ("k", b"first"), ("other", b"value")])
        page.goto(url + "#keys?key=k")
        edit(page, "first", "second")
        page.on("dialog", lambda question: question.accept())
        with member.paused():
            named(page, "button", "Save").click()
            named(page, "button", "Cancel").click()
            page.keyboard.press("Escape")
            expect(page.get_by_role("dialog")).to_contain_text("The write is under way")
            expect(named(page, "textbox", "Value")).not_to_be_editable()
        expect(page.get_by_role("dialog")).to_have_count(0)
        expect(named(page, "group", "Value")).to_have_text("second")

        member.kill()
        expect(page.get_by_role("alert")).to_contain_text("This page shows the state of")
        named(page, "treeitem", "a/, 1 key").click()
        named(page, "treeitem", "other").click()
        running.start()
        expect(named(page, "group", "Value")).to_have_text("value")
        expect(named(page, "treeitem", "1")).to_be_visible()
        expect(page.get_by_role("alert")).to_be_empty()

        # The console's own connection can break too.
        for call in ("children", "value", "history"):
            page.route(f"**/api/{call}", lambda route: route.abort(), times=1)
        page.reload()
        expect(named(page, "group", "Value")).to_have_text("value")
        expect(named(page, "treeitem", "other")).to_be_visible()
        expect(page.get_by_text("No earlier versions.")).to_be_visible()
        expect(page.get_by_role("alert")).to_be_empty()


def test_a_draft_survives_a_failover_and_is_written_once(page: Page, tmp_path: Path) -> None:
    def lose_response(route: Any) -> None:
        # A further election may interrupt the write.
        until(lambda: route.fetch().status in (200, 409), "the write has taken effect")
        route.abort()

    with cluster(tmp_path, 3) as running, running.client() as client:
        client.put("k", "first")
        leader = running.leader()
        endpoints = [leader.endpoint, *(member.endpoint for member in running.serving_members(leader))]
        with console(",".join(endpoints)) as url:
            page.goto(url + "#keys?key=k")
            edit(page, "first", "second")
            leader.kill()
            running.leader(other_than=leader)
            page.route("**/api/save", lose_response, times=1)
            refused(page, "may still take effect")
            refused(page, "The key already has your text")
            discard(page)
            expect(named(page, "group", "Value")).to_have_text("second")
            expect(page.get_by_role("alert")).to_be_empty()
        assert (client.get("k").value, client.get("k").version) == (b"second", 2)
