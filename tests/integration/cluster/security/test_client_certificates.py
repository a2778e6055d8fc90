"""A member that asks for certificates serves no caller without a valid one. Each test follows the logged remedy."""

import contextlib
import http.client
import re
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.protocol.tls_report import describe_pem
from raftkv.testing import until
from tests.support.certificates import Authority, trusting
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process, wait_log
from tests.support.remedies import check_healthy, refusal, write

PORTS = {"client": "--", "peer": "--peer-"}
"""The prefix of each port's flags."""


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[tuple[Cluster, dict[str, Authority]]]:
    """Yield a member that has not started and requires certificates on both ports, and the CA of each port."""
    authorities = {port: Authority(directory / port, port) for port in PORTS}
    flags = []
    for port, prefix in PORTS.items():
        files = *authorities[port].issue("server"), authorities[port].file
        flags += [f"{prefix}client-cert-auth", f"--{port}-crl-file", str(authorities[port].revoke())]
        for flag, file in zip(("cert", "key", "trusted-ca"), files, strict=True):
            flags += [f"{prefix}{flag}-file", str(file)]
    with Cluster(directory, 1, *flags, tls=authorities["client"].client_tls("root"), peer_tls=True) as one:
        yield one, authorities


def admits(member: Process, port: str, authority: Authority, pair: tuple[Path, Path] | None) -> bool:
    """Return whether a port answers a caller with this certificate and key."""
    context = trusting(authority.file)
    if pair:
        context.load_cert_chain(*pair)
    address = (member.client_url if port == "client" else member.peer_url).removeprefix("https://")
    connection = http.client.HTTPSConnection(address, context=context, timeout=CALL_SECONDS)
    with contextlib.closing(connection), contextlib.suppress(ConnectionError, ssl.SSLError):
        connection.request("GET", "/version")
        return connection.getresponse().status == 200
    return False


def test_a_member_starts_only_once_every_caller_needs_a_certificate_of_its_ca(tmp_path: Path) -> None:
    """Guarantees: verified-certificates."""
    with locked(tmp_path) as (one, authorities):
        (member,) = one.members
        secure = member.flag("--listen-client-urls")
        for prefix in PORTS.values():
            member.set_flag(f"{prefix}trusted-ca-file", "")
        member.set_flag("--listen-client-urls", secure.replace("https:", "http:"))
        for port, prefix in PORTS.items():
            assert f"set {prefix}trusted-ca-file to the CA" in refusal(member)
            member.set_flag(f"{prefix}trusted-ca-file", str(authorities[port].file))
        assert "would serve everyone: use https there" in refusal(member)
        assert not member.data.exists()
        member.set_flag("--listen-client-urls", f"{secure},http://127.0.0.1:0")
        one.start()
        write(one)
        check_healthy(one)
        for port, authority in authorities.items():
            assert not admits(member, port, authority, None)


@pytest.mark.parametrize("port", PORTS)
def test_a_revocation_lasts_until_its_line_is_deleted(tmp_path: Path, port: str) -> None:
    """Guarantees: lasting-revocations."""
    with locked(tmp_path) as (one, authorities):
        (member,), authority = one.members, authorities[port]
        ann, thief = authority.issue("ann"), authority.issue("thief")
        serial = f"{describe_pem(ann[0].read_bytes())[0].serial:x}"

        def admitted() -> list[bool]:
            return [admits(member, port, authority, pair) for pair in (ann, thief)]

        one.start()
        assert admitted() == [True, True]
        authority.revoke(ann[0], thief[0])
        until(lambda: admitted() == [False, False], "both are revoked")
        authority.revoke(thief[0])
        wait_log(member, f"which stay in force: serial {serial}.")
        assert admitted() == [False, False]
        member.kill()
        one.start()
        assert admitted() == [False, False]

        member.stop()
        record = Path(re.findall(r"delete the line of that serial from (\S+), and start it again", member.log())[-1])
        lines = record.read_text().splitlines(keepends=True)
        record.write_text("".join(line for line in lines if line.split()[0] != serial))
        # The other revocation outlasts even settings without a list.
        member.set_flag(f"--{port}-crl-file", "")
        one.start()
        assert admitted() == [True, False]
        wait_log(member, "the configuration has no revocation list, and so lacks 1 of the revocations")
