"""Members refuse a certificate, and their log says how to correct it. They connect once that has been done."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.support.certificates import Authority
from tests.support.faults.wrong_clock import WrongClock
from tests.support.programs.processes import Cluster, wait_log
from tests.support.remedies import check_healthy, refusal, write

soak = pytest.mark.soak
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH

type Mistake = Callable[[Path], Iterator[str]]
"""Writes `member.pem`, `member.key` and `trusted.pem` into a directory, yields the expected advice, and follows it."""


def trust(directory: Path, *files: Path) -> None:
    (directory / "trusted.pem").write_bytes(b"".join(file.read_bytes() for file in files))


def trusted(directory: Path) -> Authority:
    authority = Authority(directory)
    trust(directory, authority.file)
    return authority


def expired(directory: Path) -> Iterator[str]:
    authority = trusted(directory)
    authority.issue("member", expired=True)
    yield "check the clocks, or renew it"
    authority.issue("member")


def other_host(directory: Path) -> Iterator[str]:
    authority = trusted(directory)
    authority.issue("member", ["elsewhere"])
    yield "add the host to its subject alternative names"
    authority.issue("member", ["elsewhere", "127.0.0.1"])


def only_for_servers(directory: Path) -> Iterator[str]:
    authority = trusted(directory)
    authority.issue("member", usages=[SERVER])
    yield "issue it with the extended key usages serverAuth and clientAuth"
    authority.issue("member", usages=[SERVER, CLIENT])


def unknown_ca(directory: Path) -> Iterator[str]:
    known, signer = trusted(directory), Authority(directory, "signer")
    signer.issue("member")
    yield "add the CA that signed it to the CA file"
    trust(directory, known.file, signer.file)


def self_signed(directory: Path) -> Iterator[str]:
    authority = trusted(directory)
    certificate, _ = authority.issue("member", self_signed=True)
    yield "add it to the CA file"
    trust(directory, authority.file, certificate)


def subject_of_the_ca(directory: Path) -> Iterator[str]:
    authority = trusted(directory)
    authority.issue("ca", file="member")
    yield "issue it with another subject"
    authority.issue("member")


def subject_of_the_ca_without_identifiers(directory: Path) -> Iterator[str]:
    authority = trusted(directory)
    authority.issue("ca", file="member")
    yield "issue it with another subject, or with key identifiers"
    authority.issue("ca", file="member", identifiers=True)


def two_cas_with_one_name(directory: Path) -> Iterator[str]:
    old, new = Authority(directory / "old"), Authority(directory)
    trust(directory, old.file, new.file)
    new.issue("member")
    yield "rename one CA"
    renamed = Authority(directory, "renamed")
    trust(directory, old.file, renamed.file)
    renamed.issue("member")


def two_cas_without_identifiers(directory: Path) -> Iterator[str]:
    old, new = Authority(directory / "old", identifiers=True), Authority(directory, identifiers=True)
    trust(directory, old.file, new.file)
    new.issue("member")
    yield "issue certificates with key identifiers"
    new.issue("member", identifiers=True)


@contextlib.contextmanager
def secured(directory: Path, size: int) -> Iterator[Cluster]:
    """Yield members that have not started yet, and that use the files of a `Mistake` between each other."""
    files = {"cert-file": "member.pem", "key-file": "member.key", "trusted-ca-file": "trusted.pem"}
    flags = [f"--peer-{flag}={directory / file}" for flag, file in files.items()]
    with Cluster(directory, size, *flags, peer_tls=True) as members:
        yield members


MISTAKES = [
    expired,
    only_for_servers,
    unknown_ca,
    self_signed,
    subject_of_the_ca,
    subject_of_the_ca_without_identifiers,
    two_cas_with_one_name,
    two_cas_without_identifiers,
]


@pytest.mark.parametrize("mistake", [other_host, *(pytest.param(one, marks=soak) for one in MISTAKES)])
def test_members_connect_once_their_certificate_is_corrected(tmp_path: Path, mistake: Mistake) -> None:
    """Neither member restarts."""
    steps = mistake(tmp_path)
    advice = next(steps)
    with secured(tmp_path, 2) as two:
        first, second = two.members
        first.start()
        second.start()
        wait_log(first, advice)
        next(steps, None)
        two.wait_ready()
        write(two)
        check_healthy(two)


@soak
def test_the_password_of_a_key_is_removed(tmp_path: Path) -> None:
    _, file = trusted(tmp_path).issue("member")
    plain = file.read_bytes()
    encryption = serialization.BestAvailableEncryption(b"s3cret")
    key = serialization.load_pem_private_key(plain, None)
    file.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))
    with secured(tmp_path, 1) as one:
        line = refusal(one.members[0])
        assert ("remove its password with " in line, "--peer-key-file" in line) == (True, True), line
        file.write_bytes(plain)
        one.start()
        write(one)
        check_healthy(one)


@soak
def test_certificates_are_required_so_that_their_names_can_be_checked(tmp_path: Path) -> None:
    certificate, key = trusted(tmp_path).issue("member")
    flags = f"--peer-cert-file={certificate}", f"--peer-key-file={key}", "--peer-cert-allowed-cn=member"
    with Cluster(tmp_path, 2, *flags, peer_tls=True) as two:
        assert "also set --peer-client-cert-auth" in refusal(two.members[0])
        for member in two.members:
            member.arguments += ["--peer-client-cert-auth", f"--peer-trusted-ca-file={tmp_path}/trusted.pem"]
        two.start()
        write(two)
        check_healthy(two)


@soak
@pytest.mark.parametrize("days", [-30, 30], ids=["behind", "ahead"])
def test_members_connect_once_a_clock_is_corrected(tmp_path: Path, days: int) -> None:
    trusted(tmp_path).issue("member")
    with secured(tmp_path, 2) as two:
        first, second = two.members
        clock = WrongClock(first, days * 24 * 3600)
        first.start()
        second.start()
        wait_log(first, "check the clock")
        clock.set(0)
        two.wait_ready()
        write(two)
        check_healthy(two)
        clock.stop_member()
