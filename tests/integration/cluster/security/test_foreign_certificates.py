"""A certificate that works with etcd works here, or `raftkv check`, the log and raftctl name its property."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError, ClientTls
from raftkv.main import main
from raftkv.system.processes import lacks_proc
from tests.support.certificates import Authority
from tests.support.foreign_certificates import RECIPES
from tests.support.programs import etcd_programs
from tests.support.programs.processes import CALL_SECONDS, Cluster, wait_log
from tests.support.programs.raftctl import etcdctl
from tests.support.programs.zygote import raftctl

type Files = tuple[Path, Path, Path]

BOTH_PORTS = {
    "rsa-1024": "RSA key of only 1024 bits",
    "ca-rsa-1024": "RSA key of only 1024 bits",
    "kubernetes-guide": "lacks digitalSignature",
    "ec-encipherment": "lacks digitalSignature",
    "non-repudiation": "lacks digitalSignature",
    "leaf-is-ca": "lacks digitalSignature",
    "any-usage": "anyExtendedKeyUsage does not count",
    "ca-any-usage": "anyExtendedKeyUsage does not count",
    "intermediate-any-usage": "anyExtendedKeyUsage does not count",
}
PEER_PORT = BOTH_PORTS | {
    "netscape-server": "nsCertType without client",
    "netscape-client": "nsCertType without server",
}
CLIENT_PORT = BOTH_PORTS | {
    "p-521": "P-521",
    "ed25519": "Ed25519",
    "ec-agreement": "lacks digitalSignature",
    "constraints-ip": "nameConstraints for IP addresses",
}
"""What `raftkv check` says of the certificates that work only with etcd."""
EVERYWHERE = [
    *("plain", "rsa-pkcs1", "rsa-pss-signature", "p-384", "sec1", "only-signature", "no-usages", "any-and-both"),
    *("ca-p-224", "ca-p-521", "ca-ed25519", "ca-v1", "ca-no-key-usage", "ca-serial-0", "ca-sha1"),
    *("intermediates", "intermediates-reversed", "constraints-dns"),
]
WITH_ETCD = sorted({*EVERYWHERE, *PEER_PORT, *CLIENT_PORT})


def flags(prefix: str, files: Files) -> list[str]:
    return [f"--{prefix}{name}-file={file}" for name, file in zip(("cert", "key", "trusted-ca"), files, strict=True)]


def client_flags(files: Files) -> list[str]:
    return [f"--{name}={file}" for name, file in zip(("cert", "key", "cacert"), files, strict=True)]


def check(port: str, files: Files, capsys: pytest.CaptureFixture[str]) -> tuple[object, str]:
    advertise = "--advertise-client-urls" if port == "client" else "--initial-advertise-peer-urls"
    urls = [f"{flag}=https://127.0.0.1:1" for flag in (f"--listen-{port}-urls", advertise)]
    status = main(["check", *urls, *flags("" if port == "client" else "peer-", files)])
    return status, capsys.readouterr().err


@pytest.mark.parametrize("name", WITH_ETCD)
def test_check_names_the_file_and_the_property(tmp_path, capsys, name):
    files = RECIPES[name].make(tmp_path)
    for port, expected in (("client", CLIENT_PORT), ("peer", PEER_PORT)):
        status, errors = check(port, files, capsys)
        if name in expected:
            assert (status, expected[name] in errors, str(tmp_path) in errors) == (1, True, True), errors
        else:
            assert (status, errors) == (0, "")


def test_check_accepts_a_calling_certificate_that_the_cipher_suites_do_not_serve(tmp_path, capsys):
    files = RECIPES["rsa-pkcs1"].make(tmp_path / "server")
    own = Authority(tmp_path / "own")
    certificate, key = own.issue("caller")
    files[2].write_bytes(files[2].read_bytes() + own.file.read_bytes())
    urls = [f"--{flag}-peer-urls=https://127.0.0.1:1" for flag in ("listen", "initial-advertise")]
    calling = [f"--peer-client-cert-file={certificate}", f"--peer-client-key-file={key}"]
    only_rsa = ["--tls-max-version=TLS1.2", "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]
    assert (main(["check", *urls, *flags("peer-", files), *calling, *only_rsa]), capsys.readouterr().err) == (0, "")


@pytest.mark.soak
@pytest.mark.parametrize(
    "name", sorted(RECIPES.keys() - WITH_ETCD - {"no-san", "v1", "negative-serial", "ca-no-constraints"})
)
def test_check_reports_what_fails_between_members_of_etcd_too(tmp_path, capsys, name):
    _, errors = check("peer", RECIPES[name].make(tmp_path), capsys)
    assert (str(tmp_path) in errors, "_ssl.c" in errors) == (name not in ("rsa-pss-key", "ed448"), False), errors


@pytest.mark.soak
@etcd_programs.required
@pytest.mark.parametrize("name", WITH_ETCD)
def test_etcd_accepts_them(tmp_path, name):
    files = RECIPES[name].make(tmp_path)
    tls = ClientTls(ca=files[2])
    with Cluster(tmp_path, 2, *flags("", files), *flags("peer-", files), tls=tls, peer_tls=True) as two:
        for member in two.members:
            member.start(etcd_programs.ETCD)
        wait_log(two.members[0], "ready to serve client requests")
        done = etcdctl(f"--endpoints={two.members[0].endpoint}", *client_flags(files), "put", "k", "v")
        assert done.stdout == b"OK\n", done.stderr


@contextlib.contextmanager
def serving(directory: Path, files: Files) -> Iterator[Cluster]:
    with Cluster(directory, 1, *flags("", files), tls=ClientTls(ca=files[2])) as one:
        one.members[0].start()
        wait_log(one.members[0], "ready to serve client requests")
        yield one


def test_the_client_and_the_log_name_the_property_of_a_server(tmp_path):
    files = RECIPES["plain"].make(tmp_path / "member")
    own = RECIPES["plain"].make(tmp_path / "client")
    shutil.copy(own[2], files[2])
    with serving(tmp_path, files) as one:
        (member,) = one.members
        for name in ("intermediates", "p-521", "kubernetes-guide", "any-usage", "constraints-ip"):
            certificate, key, ca = RECIPES[name].make(tmp_path / name)
            shutil.copy(certificate, files[0])
            shutil.copy(key, files[1])
            with Client(member.endpoint, tls=ClientTls(ca=ca, certificate=own[0], key=own[1])) as client:
                if name in EVERYWHERE:
                    client.put("key", "value", timeout=CALL_SECONDS)
                    continue
                with pytest.raises(ClientError, match=CLIENT_PORT[name]):
                    client.get("key", timeout=1)
        health = [f"--endpoints={member.endpoint}", *client_flags((*own[:2], ca)), "endpoint", "health"]
        assert CLIENT_PORT[name] in raftctl(*health).stderr
        wait_log(member, f"{files[0]} has a key of P-521")


def test_members_with_the_certificates_of_the_kubernetes_guide_name_the_usage(tmp_path):
    files = RECIPES["kubernetes-guide"].make(tmp_path)
    with Cluster(tmp_path, 2, *flags("peer-", files), peer_tls=True) as two:
        for member in two.members:
            member.start()
        wait_log(two.members[0], f"{files[0]} lacks digitalSignature in its keyUsage")
        wait_log(two.members[0], "with digitalSignature in its keyUsage")


def test_raftctl_trusts_the_system_and_reads_files_from_windows(tmp_path):
    authority = Authority(tmp_path / "own")
    files = (*authority.issue("member"), authority.file)
    # Without /proc, OpenSSL reads the files themselves, and accepts no blank line inside a block.
    end = "\r\n" if lacks_proc() else "\r\n\r\n"
    for file in files:
        file.write_bytes(file.read_text().replace("\n", end).encode("utf-8-sig"))
    with serving(tmp_path, files) as one:
        put = [f"--endpoints={one.members[0].endpoint}", *client_flags(files)[:2], "put", "key", "value"]
        patient = [*put, f"--command-timeout={CALL_SECONDS}s", "--dial-timeout=0"]
        assert raftctl(*patient, f"--cacert={authority.file}").stdout == b"OK\n"
        assert raftctl(*patient, SSL_CERT_FILE=str(authority.file)).stdout == b"OK\n"
        assert raftctl(*patient, SSL_CERT_DIR=f"{tmp_path}/none:{tmp_path}/own").stdout == b"OK\n"
        # A CA file replaces the system's CAs.
        other = f"--cacert={Authority(tmp_path, 'other').file}"
        assert "is not trusted" in raftctl(*put, other, SSL_CERT_FILE=str(authority.file)).stderr
