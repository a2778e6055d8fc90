"""The meaning of TLS settings, and the errors for contradictory ones."""

import ssl
from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from raftkv.server.config import ConfigError
from raftkv.server.config.flags import parse
from raftkv.server.config.tls import dial_tls, listener_tls, needs_own, own_files
from raftkv.server.config.tls_settings import CIPHERS, tls_warnings
from raftkv.transport.http.self_signed import ensure_certificate
from raftkv.transport.http.tls import DialTls, Tls

SECURE = ("--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1")
PAIR = ("--cert-file=c", "--key-file=k")
RSA_CIPHER = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
PEER_PAIR = ("--peer-cert-file=c", "--peer-key-file=k")
CA = (*PAIR, "--trusted-ca-file=a")
PEER_CA = (*PEER_PAIR, "--peer-trusted-ca-file=a")
LOCKED = (*SECURE, *CA, "--client-cert-auth")
SECURE_METRICS = "--listen-metrics-urls=https://127.0.0.1:1"


def beside_https(url: str) -> str:
    return f"--listen-client-urls=https://127.0.0.1:1,{url}"


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (SECURE, "--cert-file, --key-file) must be provided for client url https://127.0.0.1:1"),
        (
            ["--listen-peer-urls=https://127.0.0.1:1"],
            "--peer-cert-file, --peer-key-file) must be provided for peer url",
        ),
        (["--listen-metrics-urls=https://127.0.0.1:1"], "must be provided for metrics url"),
        (["--cert-file=c"], "--cert-file and --key-file must both be present [key: , cert: c]"),
        (["--client-crl-file=c"], "--client-crl-file checks client certificates, but none are required"),
        (["--peer-cert-allowed-cn=a"], "also set --peer-client-cert-auth"),
        (
            [*PEER_CA, "--peer-client-cert-auth", "--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"],
            "mutually exclusive",
        ),
        (["--cert-file=", "--key-file=k"], "--cert-file and --key-file must both be present [key: k, cert: ]"),
        (["--peer-cert-file=c"], "--peer-cert-file and --peer-key-file must both be present [key: , cert: c]"),
        (["--peer-client-cert-file=c"], "--peer-client-cert-file and --peer-client-key-file must both be present"),
        (["--client-cert-allowed-hostname=h"], "--client-cert-allowed-hostname checks client certificates"),
        (["--peer-crl-file=c"], "--peer-crl-file checks client certificates, but none are required"),
        (["--peer-cert-allowed-hostname=h"], "--peer-cert-allowed-hostname checks client certificates"),
        ([*LOCKED, "--peer-crl-file=c"], "--peer-crl-file checks client certificates"),
        (
            [*PEER_CA, "--peer-client-cert-auth", "--client-crl-file=c"],
            "--client-crl-file checks client certificates",
        ),
        (["--client-cert-auth"], "also requires --cert-file and --key-file"),
        (["--trusted-ca-file=a"], "also requires --cert-file and --key-file"),
        (["--peer-client-cert-auth"], "also requires --peer-cert-file and --peer-key-file"),
        (["--peer-trusted-ca-file=a"], "also requires --peer-cert-file and --peer-key-file"),
        ([*SECURE, "--auto-tls", "--client-cert-auth"], "also requires --cert-file and --key-file"),
        ([*SECURE, *PAIR, "--client-cert-auth"], "--client-cert-auth has no CA to verify certificates with"),
        ([*PEER_PAIR, "--peer-client-cert-auth"], "set --peer-trusted-ca-file to the CA"),
        ([*LOCKED, *PEER_PAIR, "--peer-client-cert-auth"], "set --peer-trusted-ca-file to the CA"),
        ([*CA, "--client-cert-auth"], "no https URL, so http://localhost:2379 would serve everyone"),
        ([*CA, "--client-cert-auth", "--auto-tls", "--fail-closed", SECURE_METRICS], "has no https URL"),
        ([*LOCKED, "--listen-client-urls=unix://socket"], "no https URL, so unix://socket would"),
        ([*LOCKED, "--listen-client-urls=unixs://socket:0"], "URL scheme must be http or https"),
        (CA, "--trusted-ca-file requires client certificates, but --listen-client-urls has no https URL"),
        (["--tls-max-version=TLS1.2", "--cipher-suites=TLS_AES_128_GCM_SHA256"], "these suites require TLS1.3"),
        (["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"], "min version (TLS1.3) is greater than max"),
        (["--tls-min-version=TLS1.1"], "--tls-min-version"),
        (["--cipher-suites=FOO"], 'unexpected TLS cipher suite "FOO"'),
        (["--tls-min-version=TLS1.3", "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"], "cannot be configured"),
    ],
)
def test_contradictory_settings_are_refused(arguments: list[str], words: str) -> None:
    with pytest.raises(ConfigError) as refused:
        parse(arguments, {})
    assert words in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    "arguments",
    [
        [*SECURE, *CA, "--client-crl-file=c", "--client-cert-allowed-hostname=h"],
        [*LOCKED, "--client-crl-file=c"],
        [*LOCKED, beside_https("http://127.0.0.1:2,http://[::1]:2,http://localhost:3,unix://socket")],
        [*LOCKED, beside_https("http://0.0.0.0:2")],
        [*LOCKED, "--listen-metrics-urls=http://0.0.0.0:2"],
        [*SECURE, *PAIR, beside_https("http://0.0.0.0:2")],
        [*CA, SECURE_METRICS],
        [*PEER_PAIR, "--peer-trusted-ca-file=a", "--peer-crl-file=c", "--peer-cert-allowed-cn=a"],
        [*PEER_CA, "--peer-client-cert-auth", "--peer-cert-allowed-hostname=h", "--listen-peer-urls=http://0.0.0.0:2"],
        ["--tls-min-version=TLS1.3"],
        ["--tls-min-version=TLS1.2", "--tls-max-version=TLS1.2"],
        ["--tls-max-version=TLS1.2", f"--cipher-suites={RSA_CIPHER},TLS_AES_128_GCM_SHA256"],
        ["--cipher-suites=TLS_AES_128_GCM_SHA256"],
        [*SECURE, "--auto-tls"],
        ["--listen-metrics-urls=https://127.0.0.1:1", *PAIR],
        ["--listen-peer-urls=https://127.0.0.1:1", "--peer-auto-tls"],
    ],
)
def test_consistent_settings_are_accepted(arguments: list[str]) -> None:
    parse(arguments, {})


def test_variables_and_files_cannot_ask_for_certificates_in_vain(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"has no CA .*\(--client-cert-auth is from ETCD_CLIENT_CERT_AUTH\)"):
        parse([*SECURE, *PAIR], {"ETCD_CLIENT_CERT_AUTH": "true", "ETCD_TRUSTED_CA_FILE": ""})
    file = tmp_path / "n.yaml"
    file.write_text(
        "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: a, client-cert-auth: true}"
    )
    with pytest.raises(ConfigError, match=r"has no https URL.*n\.yaml, line 1"):
        parse([f"--config-file={file}"], {})


TLS_FLAGS = (
    *SECURE,
    *PAIR,
    *("--trusted-ca-file=ca", "--client-cert-auth", "--client-crl-file=crl", "--client-cert-allowed-hostname=h1,h2"),
    *("--peer-cert-file=pc", "--peer-key-file=pk", "--peer-trusted-ca-file=pca", "--peer-client-cert-auth"),
    *("--peer-crl-file=pcrl", "--peer-client-cert-file=pcc", "--peer-client-key-file=pck"),
    *("--tls-max-version=TLS1.2", f"--cipher-suites={RSA_CIPHER}"),
)
V12, V13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


def test_every_flag_applies_to_its_listeners() -> None:
    """A flag that restricts access must not get lost on any listener."""
    config = parse([*TLS_FLAGS, "--peer-cert-allowed-cn=n1"], {})
    client = Tls(
        certificate=Path("c"),
        key=Path("k"),
        client_ca=Path("ca"),
        revoked=Path("crl"),
        allowed_hosts=("h1", "h2"),
        names_are_users=True,
        minimum=V12,
        maximum=V12,
        ciphers=(CIPHERS[RSA_CIPHER],),
    )
    peer = Tls(
        certificate=Path("pc"),
        key=Path("pk"),
        client_ca=Path("pca"),
        revoked=Path("pcrl"),
        names_are_users=True,
        allowed_names=("n1",),
        minimum=V12,
        maximum=V12,
        ciphers=(CIPHERS[RSA_CIPHER],),
    )
    assert listener_tls(config, "client", "https://x:1") == client
    assert listener_tls(config, "peer", "https://x:1") == peer
    assert listener_tls(config, "client", "http://x:1") is None
    assert listener_tls(config, "peer", "http://x:1") is None
    config = parse([*TLS_FLAGS, "--peer-cert-allowed-hostname=n2"], {})
    assert listener_tls(config, "peer", "https://x:1") == replace(peer, allowed_names=(), allowed_hosts=("n2",))
    config = parse([*SECURE, *PAIR, "--trusted-ca-file=ca", *PEER_PAIR], {})
    optional = Tls(certificate=Path("c"), key=Path("k"), client_ca=Path("ca"))
    assert listener_tls(config, "client", "https://x:1") == optional
    assert listener_tls(config, "peer", "https://x:1") == Tls(certificate=Path("c"), key=Path("k"))


def test_the_flags_apply_to_connections_to_other_members() -> None:
    expected = DialTls(certificate=Path("pcc"), key=Path("pck"), ca=Path("pca"), minimum=V12, maximum=V12)
    # The member's own peer URL is http, but others may have changed to https already.
    assert dial_tls(parse(TLS_FLAGS, {})) == replace(expected, ciphers=(CIPHERS[RSA_CIPHER],), revoked=Path("pcrl"))
    assert dial_tls(parse(PEER_PAIR, {})) == DialTls(certificate=Path("c"), key=Path("k"))
    assert dial_tls(parse(["--tls-min-version=TLS1.3"], {})) == DialTls(minimum=V13)
    automatic = parse(["--listen-peer-urls=https://127.0.0.1:1", "--peer-auto-tls"], {})
    assert dial_tls(automatic) == DialTls(verify=False)
    # If all ciphers are of TLS 1.3, the minimum version is also TLS 1.3.
    assert dial_tls(parse(["--cipher-suites=TLS_AES_128_GCM_SHA256"], {})) == DialTls(minimum=V13)


def test_a_certificate_is_generated_only_for_a_port_that_needs_one() -> None:
    metrics = ("--listen-metrics-urls=https://127.0.0.1:1",)
    peer = ("--listen-peer-urls=https://127.0.0.1:2", "--peer-auto-tls")
    for arguments, generated in (
        ([], ()),
        ([*SECURE, "--auto-tls"], ("client",)),
        ([*metrics, "--auto-tls"], ("client",)),
        (["--auto-tls", "--peer-auto-tls"], ()),
        ([*SECURE, *PAIR], ()),
        ([*SECURE, *PAIR, "--auto-tls"], ()),
        (peer, ("peer",)),
        ([*peer, *PEER_PAIR], ()),
        ([peer[0], *PEER_PAIR], ()),
    ):
        config = parse(arguments, {})
        assert tuple(port for port in ("client", "peer") if needs_own(config, port)) == generated  # type: ignore[arg-type]
    config = parse([*SECURE, "--auto-tls", *peer, "--data-dir=/d"], {})
    for port in ("client", "peer"):
        files = Path(f"/d/fixtures/{port}/cert.pem"), Path(f"/d/fixtures/{port}/key.pem")
        assert own_files(config, port) == files  # type: ignore[arg-type]
        assert listener_tls(config, port, "https://x:1") == Tls(certificate=files[0], key=files[1])  # type: ignore[arg-type]


def test_unused_certificates_cause_a_warning() -> None:
    assert "http://localhost:2379 does not use TLS" in tls_warnings(parse(PAIR, {}))[0]
    assert tls_warnings(parse([*SECURE, *PAIR], {})) == ()
    assert "--auto-tls is ignored" in tls_warnings(parse([*SECURE, *PAIR, "--auto-tls"], {}))[0]
    peer = parse([*PEER_PAIR, "--peer-auto-tls"], {})
    assert [words.split()[0] for words in tls_warnings(peer)] == ["--listen-peer-urls:", "--peer-auto-tls"]
    assert "http://localhost:2380 does not use TLS" in tls_warnings(peer)[0]


def test_peer_auto_tls_does_not_disable_verification_if_there_is_a_certificate() -> None:
    config = parse(["--listen-peer-urls=https://127.0.0.1:1", *PEER_PAIR, "--peer-auto-tls"], {})
    assert dial_tls(config).verify
    assert not dial_tls(parse(["--listen-peer-urls=https://127.0.0.1:1", "--peer-auto-tls"], {})).verify


def test_only_the_owner_can_read_a_generated_key(tmp_path: Path) -> None:
    certificate, key = tmp_path / "made" / "cert.pem", tmp_path / "made" / "key.pem"
    assert ensure_certificate(certificate, key, ["localhost"], years=1)
    assert key.stat().st_mode & 0o777 == 0o600
    assert certificate.parent.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("years", [1, 3])
def test_a_generated_certificate_is_valid_for_the_configured_years(tmp_path: Path, years: int) -> None:
    config = parse([*SECURE, "--auto-tls", f"--self-signed-cert-validity={years}"], {})
    certificate = tmp_path / "cert.pem"
    assert ensure_certificate(certificate, tmp_path / "key.pem", ["localhost"], years=config.self_signed_cert_validity)
    made = x509.load_pem_x509_certificate(certificate.read_bytes())
    assert (made.not_valid_after_utc - made.not_valid_before_utc).days // 365 == years


def test_the_lifetime_of_tokens_can_be_configured() -> None:
    assert parse([], {}).auth_token_ttl_seconds == 300
    assert parse(["--auth-token-ttl=7"], {}).auth_token_ttl_seconds == 7


def test_a_cipher_that_openssl_lacks_only_causes_a_warning() -> None:
    obsolete = "TLS_RSA_WITH_3DES_EDE_CBC_SHA,TLS_ECDHE_ECDSA_WITH_RC4_128_SHA"
    config = parse([f"--cipher-suites={RSA_CIPHER},{obsolete}"], {})
    assert dial_tls(config) == DialTls(ciphers=(CIPHERS[RSA_CIPHER],))
    assert "ignoring TLS_RSA_WITH_3DES_EDE_CBC_SHA, TLS_ECDHE_ECDSA_WITH_RC4_128_SHA" in tls_warnings(config)[0]
    # OpenSSL's default ciphers must not take their place.
    assert dial_tls(parse([f"--cipher-suites={obsolete}"], {})) == DialTls(minimum=V13)
