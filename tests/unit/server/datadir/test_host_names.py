"""A host name and its address stand for the same member, even if the name resolves late."""

import socket
from typing import Any

import pytest

from raftkv.server.config.flags import parse
from raftkv.server.datadir import host_names
from raftkv.server.datadir.host_names import counterparts, with_listed_urls
from raftkv.transport.peer.resolver import look_up


@pytest.fixture(autouse=True)
def name_server(monkeypatch: pytest.MonkeyPatch) -> None:
    """`late` resolves at the third attempt, `six` has an IPv6 address, and `never` does not resolve."""
    resolve, late = socket.getaddrinfo, ["", ""]

    def getaddrinfo(host: str, *arguments: Any, **options: Any) -> Any:
        address = {"late": "10.0.0.1", "six": "fd00::1"}.get(host, host)
        if host == "never" or (host == "late" and late and not late.pop()):
            raise socket.gaierror
        return resolve(address, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(host_names, "PAUSE_SECONDS", 0)


@pytest.mark.parametrize(
    ("listed", "advertised", "same"),
    [
        ("http://localhost:1", "http://127.0.0.1:1", True),
        ("http://late:1", "http://10.0.0.1:1", True),
        ("http://[fd00:0::1]:1", "http://six:1", True),
        ("http://late:1", "http://10.0.0.2:1", False),
        ("http://localhost:1", "http://127.0.0.1:2", False),
        ("https://never:1", "http://127.0.0.1:1", False),
    ],
)
async def test_the_advertised_url_may_have_the_address_of_the_listed_host(
    listed: str, advertised: str, same: bool
) -> None:
    config = parse([f"--initial-cluster=default={listed}", f"--initial-advertise-peer-urls={advertised}"], {})
    assert (await with_listed_urls(config)).initial_advertise_peer_urls == (listed if same else advertised,)


async def test_a_new_member_takes_the_spelling_of_the_cluster() -> None:
    given = ["http://10.0.0.1:1", "http://10.0.0.1:2", "http://six:1"]
    known = ["http://late:1", "http://late:2", "http://[fd00::1]:1"]
    assert await counterparts(given, known, 60, look_up) == dict(zip(given, known, strict=True))


async def test_a_name_that_never_resolves_is_given_up() -> None:
    assert not await counterparts(["http://10.0.0.1:1"], ["http://never:1"], 0, look_up)
