"""`raftctl console` in a browser, with raftkv and with etcd."""

import contextlib
import datetime
import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from raftkv import __version__
from raftkv.client import Client, ClientTls
from tests.packaging.ui.browser import check_usable, console, figure, named, put_all, relay_requests
from tests.packaging.ui.keys_page import edit, save
from tests.support.builders.restoring import restored
from tests.support.certificates import Authority
from tests.support.folders import sole_member
from tests.support.programs.processes import cluster
from tests.support.programs.servers import SLOW_KINDS, serve_tls

# For tests of the page's own logic, one kind of server is enough.
one_server = pytest.mark.parametrize("kind", ["raftkv"])
both_servers = pytest.mark.parametrize("kind", SLOW_KINDS)


@both_servers
def test_the_overview_shows_health_and_rates_in_the_colours_of_the_system(page: Page, client: Client, url: str) -> None:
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
    for scheme, pattern in (("dark", r"rgb\(\d\d,"), ("light", r"rgb\(2\d\d,")):
        page.emulate_media(color_scheme=scheme)
        expect(page.locator("body")).to_have_css("background-color", re.compile(pattern))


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


def check_remedy_for_no_space(doctor: Page) -> None:
    expect(figure(doctor, "Working voters")).to_have_text("1 of 1")
    # On a busy machine, a finding about a slow disk may follow, with commands of its own.
    finding = doctor.get_by_role("article").first
    expect(finding).to_contain_text("the whole cluster refuses puts")
    expect(finding.get_by_role("code").last).to_have_text(re.compile(r"^raftctl --endpoints=\S+ alarm disarm$"))
    check_usable(doctor)


@both_servers
def test_overview_and_doctor_rate_an_alarm_alike_and_the_doctor_has_a_remedy(
    page: Page, client: Client, url: str, kind: str
) -> None:
    doctor = page.context.new_page()
    relay_requests(doctor)
    for alarm, summary in (("NOSPACE", "the whole cluster"), ("CORRUPT", "The data of m0 differs")):
        client.admin.raise_alarm(client.admin.status().member_id, alarm)
        try:
            for tab, name in ((page, "overview"), (doctor, "doctor")):
                tab.goto("about:blank")
                tab.goto(f"{url}#{name}")
            expect(figure(page, "Alarms")).to_have_text(alarm)
            for tab, label in ((page, "Health"), (doctor, "Diagnosis")):
                expect(figure(tab, label)).to_have_text("Critical")
                expect(tab.get_by_role("main")).to_contain_text(summary)
            if (kind, alarm) == ("raftkv", "NOSPACE"):
                check_remedy_for_no_space(doctor)
        finally:
            client.admin.disarm()
    expect(figure(page, "Health")).to_have_text("Healthy")


@one_server
def test_changes_go_on_after_a_pause_and_after_a_visit_to_a_key(page: Page, client: Client, url: str) -> None:
    links = page.locator(".changes a")
    page.goto(url + "#changes?prefix=k")
    expect(figure(page, "Received")).to_have_text("0")
    client.put("k", "")
    expect(links).to_have_text(["k"])
    named(page, "button", "Pause").click()
    keys = [f"k{number:02}" for number in range(40)]
    put_all(client, [(key, b"") for key in keys])
    expect(figure(page, "Received")).to_have_text("41")
    expect(links).to_have_text(["k"])
    named(page, "button", "Resume").click()
    expect(links).to_have_text([*reversed(keys), "k"])

    named(page, "link", "k").click()
    expect(page.get_by_role("tree")).to_be_visible()
    put_all(client, [("k meanwhile", b""), ("other", b"")])
    named(page, "link", "Changes").click()
    expect(links).to_have_text(["k meanwhile", *reversed(keys), "k"])

    named(page, "link", "Top").click()
    expect(links).to_have_count(0)
    client.put("k compacted", "")
    client.admin.compact(client.put("other", ""))
    page.go_back()
    expect(page.get_by_text("Some earlier changes may be missing")).to_be_visible()
    client.put("k later", "")
    expect(links).to_have_text(["k later", "k meanwhile", *reversed(keys), "k"])


@one_server
def test_every_page_fits_a_narrow_window(page: Page, client: Client, url: str) -> None:
    key = "/" + "long" * 40
    scrolls = "all => all.filter(box => box.scrollWidth > box.clientWidth).map(box => box.textContent)"
    page.set_viewport_size({"width": 700, "height": 800})
    client.admin.raise_alarm(client.admin.status().member_id, "NOSPACE")
    try:
        for name in ("overview", "doctor"):
            page.goto(f"{url}#{name}")
            expect(named(page, "region", "Members")).to_be_visible()
            check_usable(page)
            assert page.locator(".card, nav").evaluate_all(scrolls) == []
    finally:
        client.admin.disarm()
    client.auth.add_user(key, None)
    page.goto(url + "#changes")
    expect(figure(page, "Received")).to_have_text("0")
    with client.lock(key, ttl=600, owner="owner" * 16) as held, client.watch(key):
        for name in ("changes", f"keys?key={held.key}", "space?prefix=/", "leases", f"access?key={key}", "top"):
            page.goto(f"{url}#{name}")
            expect(page.get_by_role("main")).to_contain_text("Measure" if name == "top" else key)
            check_usable(page)
            assert page.locator(".card, nav").evaluate_all(scrolls) == []


def test_tls_and_authentication(page: Page, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("client")
    tls = ("--cacert", str(authority.file), "--cert", str(certificate), "--key", str(key))
    with serve_tls(tmp_path / "server", authority) as endpoint:
        trust = ClientTls(ca=authority.file, certificate=certificate, key=key)
        with Client(endpoint, tls=trust, timeout=60, dial_timeout=30) as client:
            put_all(client, [("app/a", b"1"), ("secret", b"1")])
            client.auth.add_role("reader")
            client.auth.grant_permission("reader", "read", prefix="app/")
            for user, role in (("root", "root"), ("ann", "reader")):
                client.auth.add_user(user, "s3cret")
                client.auth.grant_role(user, role)
            client.auth.enable()
        with console(endpoint, *tls, "--user", "root:s3cret") as url:
            page.goto(url)
            expect(figure(page, "Put")).to_have_text("0")
            named(page, "link", "Users and roles").click()
            expect(page.get_by_text("Authentication is enabled")).to_be_visible()
            expect(named(page, "row", "ann reader")).to_be_visible()
            expect(named(page, "row", "reader read prefix app/")).to_be_visible()
        # Without --user, the certificate names the user.
        certificate, key = authority.issue("ann", left=datetime.timedelta(hours=9))
        with console(endpoint, *tls[:2], "--cert", str(certificate), "--key", str(key)) as url:
            page.goto(url + "#keys")
            expect(named(page, "group", "Session")).to_contain_text("User ann")
            expect(page.get_by_role("treeitem")).to_have_text(["app/1", "a"])
            for name, label in (("Overview", "Health"), ("Doctor", "Diagnosis")):
                named(page, "link", name).click()
                expect(figure(page, label)).to_have_text("Degraded")
                expect(page.get_by_role("main")).to_contain_text("The certificate of this client expires in")


def test_the_overview_shows_a_failing_backup_and_certificates_that_expire(page: Page, tmp_path: Path) -> None:
    def expect_card(label: str, text: str | re.Pattern[str], tone: str) -> None:
        expect(figure(page, label).locator(f".{tone}")).to_have_text(text)

    authority, old = Authority(tmp_path), Authority(tmp_path, "old")
    old.renew(-datetime.timedelta(hours=1))
    certificate, key = authority.issue("server", left=datetime.timedelta(hours=9))
    trusted, archive = tmp_path / "trusted.pem", tmp_path / "archive"
    trusted.write_bytes(authority.file.read_bytes())
    # A file is in the way of the archive's directory.
    archive.touch()
    flags = (f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={trusted}")
    tls = ClientTls(ca=authority.file, certificate=certificate, key=key)
    with (
        cluster(tmp_path / "server", 1, *flags, f"--backup-url=file://{archive}", tls=tls) as running,
        console(running.endpoints, f"--cacert={authority.file}", f"--cert={certificate}", f"--key={key}") as url,
    ):
        page.goto(url)
        expect_card("Certificates", re.compile(r"^\d hours left$"), "warn")
        expect(named(page, "group", "Certificates")).to_contain_text("The server certificate of m0 expires first")
        expect_card("Backup", "Failing", "warn")
        expect(named(page, "group", "Backup")).to_contain_text("Nothing is known to be restorable.")
        expect(figure(page, "Health")).to_have_text("Degraded")
        check_usable(page)

        (member,) = running.members
        member.kill()
        for label in ("Certificates", "Backup"):
            expect(figure(page, label)).to_have_text("unknown")
        trusted.write_bytes(authority.file.read_bytes() + old.file.read_bytes())
        archive.unlink()
        running.start()
        expect_card("Certificates", "Expired", "bad")
        expect(named(page, "group", "Certificates")).to_contain_text("The client CA of m0 expired on")
        expect_card("Backup", "Current", "good")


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
