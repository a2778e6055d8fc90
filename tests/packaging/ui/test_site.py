"""The server of the console, without a browser: who may use it, and what its calls return.

Guarantees: safe-edits.
"""

import asyncio
import contextlib
import http.client
import json
import os
import random
import urllib.error
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from raftkv.admin.browse import tree
from raftkv.admin.browse.json_text import formatted_json
from raftkv.admin.console import console_pages
from raftkv.admin.console.keys import KeyBrowser
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.site import MAX_BODY_BYTES, SiteError, bind
from raftkv.admin.console.site import serve as serve_site
from raftkv.client import AsyncClient, Client
from raftkv.lab.command import follow_members
from raftkv.testing import until
from tests.packaging.ui.browser import console
from tests.packaging.ui.lab import call, request
from tests.support.programs.servers import serve
from tests.support.programs.zygote import raftctl
from tests.support.websocket import first_message


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("server")) as address:
        yield address


@pytest.fixture(scope="module")
def url(endpoint: str) -> Iterator[str]:
    with console(endpoint) as address:
        yield address


def test_it_listens_only_on_loopback(url: str) -> None:
    """Guarantees: local-defaults."""
    # A listener on all addresses would also accept this one.
    with pytest.raises(ConnectionRefusedError):
        request(url.replace("127.0.0.1", "127.0.0.2"))


@pytest.mark.parametrize(
    ("path", "body"), [("", None), ("dom.js", None), ("api/overview", {}), ('api/changes?{"prefix":""}', None)]
)
def test_every_request_needs_the_token_and_the_same_origin(url: str, path: str, body: object) -> None:
    """Guarantees: local-defaults."""

    def status(base: str, headers: dict[str, str] | None = None) -> int:
        if path.startswith("api/changes"):
            return 200 if first_message(base + path, headers) else 403
        return request(base + path, body, headers).status

    origin = url.rsplit("/", 2)[0]
    assert status(url, {"Origin": origin}) == 200
    for wrong in (f"{origin}/", f"{origin}//", f"{origin}/%C3%A9/", f"{url[:-2]}/", f"{url[:-1]}x/"):
        assert status(wrong) == 403
    for headers in (
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "null"},
        {"Host": "rebound.example", "Origin": "http://rebound.example"},
        {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "iframe"},
    ):
        assert status(url, headers) == 403


def test_invalid_requests_are_refused(url: str) -> None:
    assert request(url + "../site.py").status == 404
    assert request(url + 'api/delete?{"key":"a","revision":1}').status == 404
    for body in ([], {}, {"key": 1}, {"key": "€"}, {"key": "a", "other": 1}, {"key": "a", "revision": 2**63}):
        assert request(url + "api/value", body).status == 400


@pytest.mark.parametrize(("size", "status"), [(100_000, 400), (MAX_BODY_BYTES + 1, 413)], ids=["nested", "large"])
def test_a_body_is_limited_in_nesting_and_size(url: str, size: int, status: int) -> None:
    with contextlib.closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=120)) as connection:
        connection.request("POST", f"{urlsplit(url).path}api/value", b"[" * size)
        assert connection.getresponse().status == status


def test_the_url_on_the_command_line_of_the_browser_works_once(endpoint: str, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "opened")
    with console(endpoint, BROWSER=f"sh -c 'echo %s > {tmp_path}/opened'") as url:
        opened = (tmp_path / "opened").read_text().strip()
        assert request(opened).headers["location"] == urlsplit(url).path
        assert request(opened).status == 403


def test_an_unusable_address_is_reported(endpoint: str) -> None:
    for address, remedy in (("nonsense", "expected PORT or HOST:PORT"), (endpoint, "choose another address")):
        result = raftctl("console", "--listen", address)
        assert (result.status, remedy in result.stderr) == (128, True)


async def test_one_of_concurrent_edits_succeeds(endpoint: str) -> None:
    async with AsyncClient(endpoint, timeout=60, dial_timeout=30) as client:
        revision = await client.put("contested", "")
        keys = KeyBrowser(client, None, Rights(client, ""))
        edits = [keys.save("contested", str(number), revision) for number in range(10)]
        results = await asyncio.gather(*edits, return_exceptions=True)
        assert sum(isinstance(result, SiteError) for result in results) == 9
        assert (await client.get("contested")).value == b"%d" % results.index(None)


@pytest.mark.parametrize("page_keys", [1, 3, 10])
async def test_pages_contain_every_child_once(endpoint: str, page_keys: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree, "PAGE_KEYS", page_keys)
    rng = random.Random(page_keys)
    keys = {bytes(rng.choices(b"\0.//0\xff", k=rng.randint(1, 6))) for _ in range(300)}
    async with AsyncClient(endpoint, timeout=60, dial_timeout=30) as client:
        await client.delete(prefix="")
        await asyncio.gather(*(client.put(key, "") for key in keys))
        for prefix in (b"", b"/", b"./", b"\xff", b"none"):
            rests = [key[len(prefix) :] for key in sorted(keys) if key.startswith(prefix)]
            expected = Counter(rest[: rest.find(b"/") + 1 or None] for rest in rests)
            pages = [await tree.list_children(client, prefix)]
            while pages[-1].next:
                pages.append(await tree.list_children(client, prefix, pages[-1].next))
            assert [child for page in pages for child in page.children.items()] == list(expected.items())


def test_a_stream_ends_with_its_connection(endpoint: str, url: str) -> None:
    def watchers() -> str:
        with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=120)) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        return next(line.split()[1] for line in lines if line.startswith("etcd_debugging_mvcc_watcher_total"))

    assert first_message(url + 'api/changes?{"prefix":"quiet"}')["changes"] == []
    until(lambda: float(watchers()) == 0, "the console has cancelled its watch")


@pytest.mark.parametrize(
    ("old", "new", "changed"),
    [
        ('{"a":1,"b":{"c":[1,2]},"d":"x"}', '{"a":1,"b":{"c":[1,3]},"d":"x"}', ["-      2", "+      3"]),
        ('{"a":1,"b":2}', '{\r\n\t"a": 1,\r\n\t"b": 3\r\n}', ['-  "b": 2', '+  "b": 3']),
        # A parser would make these pairs equal.
        ("[1.0,0.10000000000000000001]", "[1.0,0.1]", ["-  0.10000000000000000001", "+  0.1"]),
        ('{"a":1,"a":3}', '{"a":2,"a":3}', ['-  "a": 1,', '+  "a": 2,']),
        ("[1,2]", "[1, 2]", ["-[1,2]", "+[1, 2]"]),
        ("[1,2]", "[1,2", ["-[1,2]", "+[1,2"]),
    ],
)
async def test_json_is_formatted_for_a_diff_that_hides_no_change(
    endpoint: str, old: str, new: str, changed: list[str]
) -> None:
    async with AsyncClient(endpoint, timeout=60, dial_timeout=30) as client:
        keys = KeyBrowser(client, None, Rights(client, ""))
        diff = await keys.diff("j", await client.put("j", old), await client.put("j", new))
    assert [line for line in diff if line[0] in "+-"] == changed


def test_formatting_json_changes_only_the_space_between_tokens() -> None:
    value = {'a"{,': ["\\", "é ]: ", {}, [], [[None, True]]], "": {"b": -1.5e30}}
    assert formatted_json(json.dumps(value).encode()) == json.dumps(value, indent=2)
    for other in (b"", b"text", b"[\xff]", b"[" * 100_000, b"[" * 500 + b"]" * 500):
        assert formatted_json(other) is None


async def test_the_console_of_the_lab_follows_its_members(endpoint: str, tmp_path: Path) -> None:
    """tests/packaging/ui/test_lab.py replaces real members, which takes too long for every run."""

    with serve("raftkv", tmp_path) as other:
        for one in (endpoint, other):
            with Client(one, timeout=60, dial_timeout=30) as client:
                client.put("where", one)
        current = [endpoint, other]

        async def shows(expected: str) -> None:
            while (await asyncio.to_thread(read)) != expected:
                await asyncio.sleep(0.05)

        def read() -> object:
            try:
                return call(url, "value", key="where")["text"]
            except urllib.error.HTTPError as error:
                error.close()
            return None

        site, listener = console_pages(), bind("0")
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/{site.token}/"
        async with asyncio.timeout(120), asyncio.TaskGroup() as tasks:
            serving = tasks.create_task(serve_site(site, listener, browser=False))
            following = tasks.create_task(follow_members(site, lambda: current[0]))
            await shows(current[0])
            current.pop(0)
            await shows(current[0])
            serving.cancel()
            following.cancel()
