"""`raftctl console` in a browser, with raftkv and with etcd."""

import contextlib
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Dialog, Page, expect

from raftctl.kubernetes import cbor
from raftctl.kubernetes.compression import compress
from raftctl.kubernetes.encryption import read_keyring
from raftctl.kubernetes.objects import decode
from raftkv import __version__
from raftkv.client import Client
from raftkv.testing import until
from tests.packaging.ui.browser import DEPLOYMENT, OBJECTS, check_usable, console, figure, named, put_all
from tests.support.builders import registry
from tests.support.builders.restoring import restored
from tests.support.certificates import Authority
from tests.support.folders import sole_member
from tests.support.programs.raftctl import LONG_TIMEOUTS, raftctl
from tests.support.programs.servers import KINDS, serve, serve_tls

# For tests of the page's own logic, one kind of server is enough.
one_server = pytest.mark.parametrize("kind", ["raftkv"])
both_servers = pytest.mark.parametrize("kind", KINDS)


@pytest.fixture(scope="module")
def start(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A function that returns a client and the console's URL for a kind of server, which it starts only once."""

    @cache
    def started(kind: str) -> tuple[Client, str]:
        endpoint = stack.enter_context(serve(kind, tmp_path_factory.mktemp(kind)))
        client = stack.enter_context(Client(endpoint, timeout=60, dial_timeout=30))
        return client, stack.enter_context(console(endpoint))

    with contextlib.ExitStack() as stack:
        yield started


@pytest.fixture
def client(start: Any, kind: str) -> Client:
    client, _ = start(kind)
    client.delete(prefix="")
    return client


@pytest.fixture
def url(start: Any, kind: str) -> str:
    return start(kind)[1]


def edit(page: Page, old: str, new: str) -> None:
    named(page, "button", "Edit").click()
    text = named(page, "textbox", "Value")
    assert old in text.input_value()
    text.fill(text.input_value().replace(old, new, 1))


def save(page: Page, label: str = "Save") -> None:
    named(page.get_by_role("dialog"), "button", label).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


@both_servers
def test_the_overview_shows_health_rates_and_alarms(page: Page, client: Client, url: str) -> None:
    client.put("a", "1")
    status = client.admin.status()
    page.goto(url)
    expect(figure(page, "Health")).to_have_text("Healthy")
    expect(figure(page, "Revision")).to_have_text(f"{status.revision:,}")
    expect(figure(page, "Size")).to_have_text(re.compile(r"\d ([KM]i)?B"))
    expect(page.get_by_role("row", name=f"m0 {status.member_id:x} leader healthy")).to_be_visible()
    expect(figure(page, "Put")).to_have_text("0")
    while figure(page, "Put").inner_text() == "0":
        client.put("a", "2")
    check_usable(page)
    client.admin.raise_alarm(status.member_id, "NOSPACE")
    try:
        expect(figure(page, "Alarms")).to_have_text("NOSPACE")
    finally:
        client.admin.disarm()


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
def test_keys_and_values_are_never_html(page: Page, client: Client, url: str) -> None:
    attack = '"><img src=x onerror=alert(1)>'
    page.goto(url + "#changes")
    expect(figure(page, "Received")).to_have_text("0")
    client.put(attack, attack)
    named(page, "link", attack).click()
    expect(named(page, "treeitem", attack)).to_be_visible()
    expect(named(page, "group", "Value")).to_have_text(attack)
    assert page.locator("img").count() == 0
    with pytest.raises(Exception, match="TrustedHTML"):
        page.evaluate("document.body.innerHTML = '<b>'")


@both_servers
def test_leases_and_locks_are_listed(page: Page, client: Client, url: str) -> None:
    client.put("not a lock/1f", "", ttl=600)
    with client.lock("jobs/nightly", ttl=600, owner="billing"):
        (holder,) = client.range(prefix="jobs/").items
        client.put("jobs/nightly/1", "", lease=client.lease(900, lease_id=1).id)
        page.goto(url + "#leases")
        cells = named(page, "region", "Locks and elections").get_by_role("cell")
        expect(cells).to_have_text(["jobs/nightly", "billing", f"{holder.create_revision:,}", "1"])
        expect(page.get_by_role("row", name="of 900 s jobs/nightly/1")).to_be_visible()
        check_usable(page)


@one_server
def test_the_colours_follow_the_system(page: Page, url: str) -> None:
    page.goto(url)
    for scheme, pattern in (("dark", r"rgb\(\d\d,"), ("light", r"rgb\(2\d\d,")):
        page.emulate_media(color_scheme=scheme)
        expect(page.locator("body")).to_have_css("background-color", re.compile(pattern))


def test_tls_and_authentication(page: Page, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("client")
    tls = ("--cacert", str(authority.file), "--cert", str(certificate), "--key", str(key))
    with serve_tls(tmp_path / "server", authority) as endpoint:
        for command in (
            "put app/a 1",
            "user add root:s3cret",
            "user add ann:s3cret",
            "role add reader",
            "role grant-permission reader read app/ --prefix",
            "user grant-role ann reader",
            "auth enable",
        ):
            assert raftctl("--endpoints", endpoint, *tls, *LONG_TIMEOUTS, *command.split()).status == 0
        with console(endpoint, *tls, "--user", "root:s3cret") as url:
            page.goto(url)
            expect(figure(page, "Put")).to_have_text("0")
            named(page, "link", "Users and roles").click()
            expect(page.get_by_text("Authentication is enabled")).to_be_visible()
            expect(named(page, "row", "ann reader")).to_be_visible()
            expect(named(page, "row", "reader read prefix app/")).to_be_visible()
        with console(endpoint, *tls, "--user", "ann:s3cret") as url:
            page.goto(url + "#keys")
            expect(page.get_by_role("alert")).to_contain_text("Enter a prefix that your user may read")
            named(page, "textbox", "Prefix").fill("app/")
            page.keyboard.press("Enter")
            named(page, "treeitem", "a").click()
            edit(page, "1", "2")
            named(page, "button", "Save").click()
            expect(page.get_by_role("dialog")).to_contain_text("permission denied")


@one_server
def test_the_doctor_shows_a_problem_with_its_remedy(page: Page, client: Client, url: str) -> None:
    client.admin.raise_alarm(client.admin.status().member_id, "NOSPACE")
    try:
        page.goto(url + "#doctor")
        expect(figure(page, "Diagnosis")).to_have_text("Critical")
    finally:
        client.admin.disarm()
    expect(figure(page, "Working voters")).to_have_text("1 of 1")
    expect(page.get_by_role("article").first).to_contain_text("the whole cluster refuses puts")
    expect(page.get_by_role("code").last).to_have_text(re.compile(r"^raftctl --endpoints=\S+ alarm disarm$"))
    check_usable(page)


@one_server
def test_top_names_a_client_and_escapes_its_key(page: Page, client: Client, url: str) -> None:
    # Several watchers, so that those of earlier tests cannot displace them.
    with contextlib.ExitStack() as stack:
        for _ in range(20):
            stack.enter_context(client.watch(b"<img src=x>\x1b\xff" + b"k" * 100))
        page.goto(url)
        named(page, "link", "Top").click()
        row = page.get_by_role("row").filter(has=named(page, "cell", "watchers"))
        expect(row).to_contain_text(re.compile(r"127\.0\.0\.1-<img src=x>\\x1b\\xffkkk"))
        expect(page.get_by_text("Clients of 1 member in the last")).to_be_visible()
        check_usable(page)
    named(page, "link", "1 hour").click()
    expect(named(page, "link", "5 minutes")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_empty()


@one_server
def test_space_is_measured_on_request_and_by_folder(page: Page, client: Client, url: str) -> None:
    put_all(client, [("a/b/c/1", bytes(93)), ("a/b/c/2", bytes(93)), ("z", bytes(49))])
    page.goto(url + "#space")
    expect(figure(page, "Keys")).to_have_text("\N{EN DASH}")
    named(page, "button", "Measure").click()
    expect(figure(page, "Size")).to_have_text("250 B")
    expect(page.get_by_role("row").nth(1)).to_contain_text("80.0%")
    check_usable(page)
    named(page, "link", "a/b/").click()
    expect(figure(page, "Keys")).to_have_text("2")
    expect(named(page, "link", "a/b/c/1")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_empty()


@one_server
def test_revisions_after_a_restore_are_exact_and_fit(page: Page, client: Client, tmp_path: Path) -> None:
    """`raftctl snapshot restore` accepts a bump as large as the Unix time in microseconds."""
    client.admin.save_snapshot(tmp_path / "saved.db")
    bump = ("--bump-revision", "1798291268123457", "--mark-compacted")
    fits = "box => box.scrollWidth <= box.clientWidth"
    with (
        restored(tmp_path, 1, tmp_path / "saved.db", *bump) as running,
        running.client() as writer,
        console(running.endpoints) as url,
    ):
        first = writer.put("k", "first")
        page.goto(url)
        expect(figure(page, "Revision")).to_have_text(f"{first:,}")
        assert named(page, "group", "Revision").evaluate(fits)
        page.goto(url + "#keys?key=k")
        edit(page, "first", "second")
        save(page)
        page.get_by_role("button", name=f"Revision {first + 1:,}").click()
        expect(page.locator("del, ins")).to_have_text(["-first", "+second"])
        check_usable(page)
        assert named(page, "navigation", "History").evaluate(fits)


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


def test_every_page_names_the_cluster_and_the_user_and_read_only_refuses_writes(page: Page, tmp_path: Path) -> None:
    with sole_member(tmp_path, f"--backup-url=file://{tmp_path}/archive") as root:
        root.put("a", "1")
        before = root.admin.status().revision
        credentials = f"--credentials={tmp_path}/users/root"
        with console(root.endpoints[0], credentials, "--read-only") as url:
            page.goto(url)
            expect(figure(page, "Release")).to_have_text(f"raftkv {__version__}")
            expect(figure(page, "Certificates")).to_have_text("364 days left")
            expect(figure(page, "Backup")).to_have_text("Current")
            check_usable(page)
            for link in named(page, "navigation", "Pages").get_by_role("link").all():
                link.click()
                line = named(page, "group", "Session")
                expect(line).to_contain_text(f"Cluster {root.admin.status().cluster_id:x} (a) at 127.0.0.1:")
                expect(line).to_contain_text("User rootread-only")
            page.goto(url + "#keys?key=a")
            expect(named(page, "group", "Value")).to_have_text("1")
            expect(page.get_by_role("button", name=re.compile("^(Edit|Delete|New key)$"))).to_have_count(0)
            assert page.evaluate("document.documentElement.scrollHeight <= innerHeight")
            key = {"key": "a", "revision": root.get("a").revision}
            writes = {"save": key | {"text": "2"}, "delete": key}
            for call, arguments in writes.items():
                response = page.request.post(f"{url}api/{call}", data=arguments)
                assert (response.status, response.text()) == (403, "This console was started with --read-only.")
        assert root.admin.status().revision == before
