"""The Keys page of `raftctl console` in a browser, with raftkv and with etcd."""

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
from tests.packaging.ui.keys_page import edit, save
from tests.support.builders import registry
from tests.support.programs.servers import KINDS, serve

# For tests of the page's own logic, one kind of server is enough.
one_server = pytest.mark.parametrize("kind", ["raftkv"])
both_servers = pytest.mark.parametrize("kind", KINDS)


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
            edit(page, "a: b2xk", "a: bmV3")
            save(page)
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

    page.get_by_role("button", name="version 3").click()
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
    client.put(b"\xff\0", b"a\r\n")
    page.goto(url + "#keys")
    named(page, "treeitem", r"\xff\x00").click()
    edit(page, "61 0d", "fe 0d")
    save(page)
    assert client.get(b"\xff\0").value == b"\xfe\r\n"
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
    page.get_by_role("button", name="version 2").click()
    expect(page.locator("del, ins")).to_have_text(['- "b": 2', '+ "b": 3'])
