"""Spellings that Go's libraries accept, in raftctl's flags and in the paths of pages."""

import contextlib
import http.client

import pytest

from tests.integration.cli.keys import ALSO_ON_ETCD, Keys
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS


def test_quoted_endpoints_and_numbers_with_a_prefix(live: str, keys: Keys) -> None:
    key = f"{keys.prefix}k"
    revision = keys.client.put(key, "old")
    keys.client.put(key, "new")
    get = ("get", key, "--print-value-only")
    for number in (f"{revision:#x}", f"0{revision:o}", f"0b_{revision:b}"):
        assert keys.run(*get, "--rev", number, endpoint=f'"http://{live}"').stdout == b"old\n"
    assert raftctl(*LONG_TIMEOUTS, *get, ETCDCTL_ENDPOINTS=f"\ufeff{live}\r\n\r\nhttp://{live}\r").stdout == b"new\n"


@pytest.mark.parametrize(
    ("words", "variables", "source"),
    [
        (("get", "k"), {"ETCDCTL_CACERT": "ca.crt\r"}, "ETCDCTL_CACERT"),
        (("get", "k"), {"ETCDCTL_USER": "ann\r", "ETCDCTL_PASSWORD": "s3cret"}, "ETCDCTL_USER"),
        (("get", "k", "--auth-jwt-token=s3cret\r"), {}, "--auth-jwt-token"),
        (("snapshot", "status", "a.db\r"), {}, "FILE"),
        (("snapshot", "restore", "a.db", "--data-dir", "data\r"), {}, "--data-dir"),
        (("backup", "list", "file:///a\r"), {}, "URL"),
    ],
    ids=str,
)
def test_a_control_character_is_refused(
    live: str, words: tuple[str, ...], variables: dict[str, str], source: str
) -> None:
    done = raftctl(f"--endpoints={live}", *words, stdin=b"", **variables)
    assert done.status == 128
    assert f"{source}: the value has the control character '\\r' at its end" in done.stderr
    assert "s3cret" not in done.stderr


@ALSO_ON_ETCD
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_an_unclean_path_is_redirected(live: str, method: str) -> None:
    locations = {
        "//health": "/health",
        "//health?serializable=true&exclude=%41": "/health?serializable=true&exclude=%41",
        "/a/../metrics/.": "/metrics",
        "/readyz//": "/readyz/",
        "//": "/",
        "///elsewhere.invalid": "/elsewhere.invalid",
        "/v3//kv/range": "/v3/kv/range",
        "/v3": "/v3/",
        "/health/": None,
    }
    with contextlib.closing(http.client.HTTPConnection(live, timeout=CALL_SECONDS)) as connection:
        for path, location in locations.items():
            connection.request(method, path, b"{}" if method == "POST" else None)
            response = connection.getresponse()
            response.read()
            assert (response.status, response.getheader("location")) == (307 if location else 404, location), path
