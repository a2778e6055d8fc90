"""The environment, TLS, and the causes that connection errors name."""

import os
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.client import Client, ClientTls, NotConnected
from raftkv.testing.links import CLIENTS
from raftkv.testing.proxies import Proxies
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.certificates import Authority
from tests.support.faults.faulty import blackhole, empty, faulty, refusing
from tests.support.programs.servers import serve_members

type Connect = Callable[..., Client]
type Secured = tuple[str, ClientTls, Proxies]


@pytest.fixture(scope="module")
def secured(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    """A member that requires client certificates, the settings for it, and its network."""
    directory = tmp_path_factory.mktemp("tls")
    authority, network = Authority(directory / "ca"), Proxies(0)
    certificate, key = authority.issue("server")
    flags = (f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={authority.file}")
    tls = authority.client_tls("client")
    with serve_members(kind, directory, 1, *flags, "--client-cert-auth", tls=tls, network=network) as running:
        yield running.endpoints, tls, network


@pytest.mark.parametrize(("round_trip", "verify"), [(0.06, False), (0.3, True)])
def test_tls_works_across_a_slow_link(connect: Connect, secured: Secured, round_trip: float, verify: bool) -> None:
    endpoint, tls, network = secured
    undo = network.delay([(CLIENTS, "m0"), ("m0", CLIENTS)], round_trip / 2, 0)
    try:
        assert connect(endpoint, tls=replace(tls, verify=verify), timeout=5).put("k", "v", timeout=30)
    finally:
        undo()


@ALSO_ON_ETCD
def test_an_error_names_what_is_wrong_with_tls(connect: Connect, secured: Secured, tmp_path: Path) -> None:
    endpoint, tls, _ = secured
    cases = {
        "certificate is not trusted": connect(endpoint, tls=replace(tls, ca=Authority(tmp_path).file)),
        "not valid for this host name": connect(endpoint, tls=replace(tls, server_name="other")),
        "client certificate": connect(endpoint, tls=ClientTls(ca=tls.ca)),
    }
    with ThreadPoolExecutor() as pool:
        calls = {cause: pool.submit(client.put, "k", "v", timeout=3) for cause, client in cases.items()}
    for cause, call in calls.items():
        with pytest.raises(NotConnected, match=cause):
            call.result()


def test_tls_from_the_environment_survives_a_change_of_directory(
    connect: Connect, secured: Secured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    endpoint, tls, _ = secured
    monkeypatch.chdir(tls.ca.parent)
    monkeypatch.setenv("RAFTCTL_ENDPOINTS", endpoint)
    for name, path in (("CACERT", tls.ca), ("CERT", tls.certificate), ("KEY", tls.key)):
        monkeypatch.setenv(f"ETCDCTL_{name}", path.name)
    client = connect()
    monkeypatch.chdir(tmp_path)
    assert client.put("k", "v")


def test_tls_files_are_read_again_after_a_failure(connect: Connect, secured: Secured, tmp_path: Path) -> None:
    endpoint, tls, _ = secured
    old = Authority(tmp_path).client_tls("client")
    client = connect(endpoint, tls=old)
    with pytest.raises(NotConnected):
        client.put("k", "v", timeout=0.5)
    for name in ("ca", "certificate", "key"):
        shutil.copy(getattr(tls, name), getattr(old, name))
    assert client.put("k", "v")


def test_an_error_names_the_cause_for_each_endpoint(connect: Connect) -> None:
    with refusing() as one, blackhole() as two, pytest.raises(NotConnected) as caught:
        connect([one, two], dial_timeout=1.5).put("k", "v")
    assert str(caught.value) == f"could not connect to {one} (connection refused), {two} (no response)"


def test_all_calls_that_wait_for_a_failed_tls_connection_raise_not_connected(connect: Connect, tmp_path: Path) -> None:
    with blackhole() as endpoint, ThreadPoolExecutor(10) as pool:
        client = connect(endpoint, tls=ClientTls(ca=Authority(tmp_path).file), dial_timeout=0.3)
        calls = [pool.submit(client.put, "k", "v") for _ in range(20)]
        assert {type(call.exception()) for call in calls} == {NotConnected}


def test_wrong_settings_raise_at_once(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match=r"missing\.pem"):
        Client("a:1", tls=ClientTls(ca=tmp_path / "missing.pem"))
    with pytest.raises(ValueError, match="does not contain a PEM certificate"):
        Client("a:1", tls=ClientTls(ca=os.devnull))
    with pytest.raises(ValueError, match="line break"):
        Client("a:1", token="token\n")
    with pytest.raises(TypeError, match="an endpoint must be a str"):
        Client([("a", 1)])
    with pytest.raises(TypeError, match="timeout must be a number"):
        Client("a:1", timeout=None)


def test_the_environment_applies_only_without_endpoints(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    with faulty(empty) as server:
        for name in ("ETCD_ENDPOINTS", "ETCDCTL_ENDPOINTS", "RAFTCTL_ENDPOINTS"):
            monkeypatch.setenv(name, f"{name}:1")
            assert connect().endpoints == (f"{name}:1",)
        monkeypatch.setenv("RAFTCTL_ENDPOINTS", server.endpoint)
        monkeypatch.setenv("ETCDCTL_PASSWORD", "s3cret")
        connect().get("k")
        connect(user="ann").get("k")
        monkeypatch.setenv("ETCDCTL_USER", "ann")
        connect().get("k")
        connect(server.endpoint).get("k")
    called = [headers[":path"].rpartition("/")[2] for headers in server.requests]
    assert called == ["Range", "Authenticate", "Range", "Authenticate", "Range", "Range"]
