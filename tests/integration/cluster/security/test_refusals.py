"""Refused certificates, passwords and tokens are logged with the client's address, and counted."""

import contextlib
import http.client
import json
import re
import socket
import ssl
import time
import urllib.request
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.client._core.tls import ClientTls
from raftkv.pb import rpc_pb2 as pb
from raftkv.system import log_limit
from raftkv.testing import until
from tests.support.certificates import Authority, trusting
from tests.support.programs.processes import CALL_SECONDS, Process, cluster, free_ports
from tests.support.users import CHEAP, PASSWORD, call, client_of, set_up, token_of

NOISY, CALM = "127.0.0.2", "127.0.0.3"
JSON = ("--log-format", "json")


@pytest.fixture(autouse=True)
def two_addresses() -> None:
    try:
        socket.create_server((NOISY, 0)).close()
    except OSError:
        pytest.skip(f"this system lacks the address {NOISY}")


def refusals(member: Process, host: str) -> list[str]:
    """Return the messages about the refusals of a host."""
    lines = map(json.loads, member.log().rpartition("\n")[0].splitlines())
    messages = (line["msg"] for line in lines if re.fullmatch(rf"{host}:\d+", line.get("remote", "")))
    return [message for message in messages if message.startswith("refused")]


def counted(address: str) -> dict[str, int]:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=CALL_SECONDS) as page:
        found = re.findall(r'raftkv_refused_credentials_total{kind="(\w+)"} (\d+)', page.read().decode())
    return {kind: int(count) for kind, count in found}


def check_limited(member: Process, began: float) -> None:
    regained = (time.monotonic() - began) * log_limit.LINES_PER_SECOND + 1
    assert log_limit.BURST_LINES <= len(refusals(member, NOISY)) <= log_limit.BURST_LINES + regained


def test_a_flood_of_foreign_certificates_hides_no_other_host(tmp_path: Path) -> None:
    """Guarantees: honest-logs."""
    ca, other = Authority(tmp_path / "ca"), Authority(tmp_path / "other", "other")
    certificate, key = ca.issue("server")
    monitor = f"127.0.0.1:{free_ports(1)[0]}"
    flags = (
        *("--cert-file", str(certificate), "--key-file", str(key), "--trusted-ca-file", str(ca.file)),
        *("--client-cert-allowed-hostname", "localhost", "--listen-metrics-urls", f"http://{monitor}"),
    )
    with cluster(tmp_path, 1, *JSON, *flags, tls=ClientTls(ca=ca.file, certificate=certificate, key=key)) as running:
        (member,), began = running.members, time.monotonic()
        host, _, port = member.endpoint.rpartition(":")

        def connect(source: str, pair: tuple[Path, Path] | None) -> None:
            context = trusting(ca.file)
            if pair is not None:
                context.load_cert_chain(*pair)
            with (
                socket.create_connection((host, int(port)), CALL_SECONDS, (source, 0)) as plain,
                contextlib.suppress(ssl.SSLError, ConnectionError),
                context.wrap_socket(plain, server_hostname=host) as secured,
            ):
                assert not secured.recv(1)

        foreign = other.issue("foreign")
        for _ in range(131):
            connect(NOISY, foreign)
        for pair in (foreign, None, ca.issue("elsewhere", ["example.org"])):
            connect(CALM, pair)
        until(lambda: len(refusals(member, CALM)) == 3, "the second host is logged")
        reasons = ("add the CA that signed it", "the client has no certificate", "it is not valid for localhost")
        assert all(reason in line for reason, line in zip(reasons, refusals(member, CALM), strict=True))
        check_limited(member, began)
        assert counted(monitor) == {"certificate": 134, "password": 0, "token": 0}


def post(member: Process, source: str, path: str, body: dict[str, str], token: str = "") -> str:
    connection = http.client.HTTPConnection(member.endpoint, timeout=CALL_SECONDS, source_address=(source, 0))
    with contextlib.closing(connection):
        connection.request("POST", path, json.dumps(body), {"Authorization": token} if token else {})
        return connection.getresponse().read().decode()


def test_a_flood_of_wrong_passwords_hides_no_other_host(tmp_path: Path) -> None:
    """Guarantees: honest-logs."""
    forger, wrong, stale = 'eve\u202e"} {"msg": "forged"}', "wrong horse", "StaleStaleStale.1"
    with cluster(tmp_path, 1, *JSON, *CHEAP) as running:
        (member,), began = running.members, time.monotonic()
        with client_of(member) as client:
            client.auth.add_user(forger, PASSWORD)
            set_up(client)
        for _ in range(2 * log_limit.BURST_LINES):
            post(member, NOISY, "/v3/auth/authenticate", {"name": "ann", "password": wrong})
        for name in (forger, wrong):
            post(member, CALM, "/v3/auth/authenticate", {"name": name, "password": wrong})
        assert errors.InvalidAuthToken.TEXT in post(member, CALM, "/v3/kv/range", {"key": "YQ=="}, stale)
        until(lambda: len(refusals(member, CALM)) == 3, "the second host is logged")
        assert refusals(member, CALM) == [
            f"refused a login of user {forger!r}: wrong password",
            "refused a login: unknown user, or no password set",
            f"refused a token: {errors.InvalidAuthToken.TEXT}",
        ]
        check_limited(member, began)
        assert counted(member.endpoint) == {"certificate": 0, "password": 2 * log_limit.BURST_LINES + 2, "token": 1}
        assert not [secret for secret in (wrong, stale) if secret in member.log()]


def test_each_call_with_an_invalid_or_outdated_token_counts_once(tmp_path: Path) -> None:
    (key := tmp_path / "key").write_text("k" * 64)
    calls = {
        "KV/Range": pb.RangeRequest(key=b"/ann/a"),
        "KV/Put": pb.PutRequest(key=b"/ann/a"),
        "Watch/Watch": pb.WatchRequest(create_request={"key": b"/ann/a"}),
        "Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=1),
    }
    with cluster(tmp_path, 1, *JSON, *CHEAP, "--auth-token", f"jwt,sign-method=HS256,priv-key={key}") as running:
        (member,) = running.members
        with client_of(member) as client:
            set_up(client)
        outdated = token_of(member.endpoint, "ann")
        with client_of(member, "root") as root:
            root.auth.change_password("ann", PASSWORD)
        attempts = [(token, *one) for token in ("invalid", outdated) for one in calls.items()]
        attempts.append(("invalid", "Auth/AuthStatus", pb.AuthStatusRequest()))
        for number, (token, method, request) in enumerate(attempts, 1):
            call(member.endpoint, f"/etcdserverpb.{method}", token, request.SerializeToString())
            assert counted(member.endpoint)["token"] == number, method
        until(lambda: len(refusals(member, "127.0.0.1")) == len(attempts), "each refusal is logged")
        assert outdated not in member.log()
