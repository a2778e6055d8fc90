"""TLS configuration: certificates and rules of the member's ports, and of its connections to other members."""

import logging
import ssl
from dataclasses import asdict
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

from raftkv.server.config import Config, ConfigError
from raftkv.transport.http.tls import DialTls, ListenerTls, Tls

logger = logging.getLogger(__name__)

VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}

CIPHERS = {
    **{
        f"TLS_{long}_WITH_{cipher.replace('-', '_')}": f"{short}{openssl}"
        for long, short in (("RSA", ""), ("ECDHE_RSA", "ECDHE-RSA-"), ("ECDHE_ECDSA", "ECDHE-ECDSA-"))
        for cipher, openssl in (
            ("AES-128-CBC-SHA", "AES128-SHA"),
            ("AES-256-CBC-SHA", "AES256-SHA"),
            ("AES-128-CBC-SHA256", "AES128-SHA256"),
            ("AES-128-GCM-SHA256", "AES128-GCM-SHA256"),
            ("AES-256-GCM-SHA384", "AES256-GCM-SHA384"),
        )
    },
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-ECDSA-CHACHA20-POLY1305",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": "ECDHE-ECDSA-CHACHA20-POLY1305",
}
"""OpenSSL's names for etcd's TLS 1.2 cipher suites."""
OBSOLETE_CIPHERS = (
    *(f"TLS_{exchange}_WITH_RC4_128_SHA" for exchange in ("RSA", "ECDHE_RSA", "ECDHE_ECDSA")),
    *(f"TLS_{exchange}_WITH_3DES_EDE_CBC_SHA" for exchange in ("RSA", "ECDHE_RSA")),
)
"""Cipher suites that etcd accepts, and that OpenSSL no longer supports."""
CIPHERS_13 = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
"""The cipher suites of TLS 1.3. As in etcd, they cannot be disabled."""

Port = Literal["client", "peer"]
PREFIXES: dict[Port, str] = {"client": "", "peer": "peer-"}
"""Prefixes of the flags for certificates."""


def check_tls(config: Config) -> None:
    """Raise ConfigError if a listener has no certificate, or settings contradict each other.

    Files are read when the member starts.
    """
    _check_versions(config)
    for prefix, cert, key in (
        ("", config.cert_file, config.key_file),
        ("peer-", config.peer_cert_file, config.peer_key_file),
        ("peer-client-", config.peer_client_cert_file, config.peer_client_key_file),
    ):
        if bool(cert) != bool(key):
            raise ConfigError(
                f"--{prefix}cert-file and --{prefix}key-file must both be present [key: {key}, cert: {cert}]"
            )
    for port, prefix in PREFIXES.items():
        rules = _rules(config, port)
        if rules.allowed_names and rules.allowed_hosts:
            raise ConfigError(f"--{port}-cert-allowed-cn and --{port}-cert-allowed-hostname are mutually exclusive")
        if rules.requires_certificate and not _certificate(config, port)[0]:
            raise ConfigError(f"requiring client certificates also requires --{prefix}cert-file and --{prefix}key-file")
        for flag, value in (
            ("crl-file", rules.revoked),
            ("cert-allowed-cn", rules.allowed_names),
            ("cert-allowed-hostname", rules.allowed_hosts),
        ):
            if value and not rules.requires_certificate:
                raise ConfigError(
                    f"--{port}-{flag} checks client certificates, but none are required: "
                    f"also set --{prefix}client-cert-auth"
                )
    for family, port, url in _listeners(config):
        if _is_https(url) and not any(_certificate(config, port)):
            raise ConfigError(
                f"TLS key/cert (--{PREFIXES[port]}cert-file, --{PREFIXES[port]}key-file) must be provided for {family} "
                f"url {url} with HTTPS scheme"
            )


def _check_versions(config: Config) -> None:
    low, high = config.tls_min_version, config.tls_max_version
    if high and high < low:
        raise ConfigError(f"--tls-min-version: min version ({low}) is greater than max version ({high})")
    if config.cipher_suites and low == "TLS1.3":
        raise ConfigError("--cipher-suites: cipher suites cannot be configured when only TLS1.3 is enabled")
    for name in config.cipher_suites:
        if name not in (*CIPHERS, *CIPHERS_13, *OBSOLETE_CIPHERS):
            raise ConfigError(f'--cipher-suites: unexpected TLS cipher suite "{name}"')
    if config.cipher_suites and high == "TLS1.2" and not _ciphers(config):
        raise ConfigError(
            "--cipher-suites: these suites require TLS1.3 or are not supported by OpenSSL, but --tls-max-version is "
            "TLS1.2: add one such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
        )


def tls_warnings(config: Config) -> tuple[str, ...]:
    """Return settings that are allowed but probably not intended, one line each."""
    unused = [
        f"--listen-{family}-urls: {url} does not use TLS, although certificates are configured"
        for family, port, url in _listeners(config)
        if family != "metrics" and not _is_https(url) and any(_certificate(config, port))
    ]
    ignored = [
        f"--{prefix}auto-tls is ignored, because --{prefix}cert-file is set"
        for port, prefix in PREFIXES.items()
        if all(_certificate(config, port))
    ]
    if obsolete := [name for name in config.cipher_suites if name in OBSOLETE_CIPHERS]:
        rest = "" if _ciphers(config) else "; only TLS1.3 remains"
        ignored.append(f"--cipher-suites: ignoring {', '.join(obsolete)}, which OpenSSL does not support{rest}")
    return (*unused, *ignored)


def _listeners(config: Config) -> list[tuple[str, Port, str]]:
    """Return every listen URL, with the kind of its flag and the port whose certificate it uses."""
    return [
        *(("client", "client", url) for url in config.listen_client_urls),
        *(("metrics", "client", url) for url in config.listen_metrics_urls),
        *(("peer", "peer", url) for url in config.listen_peer_urls),
    ]


def _certificate(config: Config, port: Port) -> tuple[str, bool]:
    """Return the configured certificate of a port, and whether the member may create one instead."""
    return (config.cert_file, config.auto_tls) if port == "client" else (config.peer_cert_file, config.peer_auto_tls)


def needs_own(config: Config, port: Port) -> bool:
    """Whether the member creates the certificate of this port itself."""
    cert_file, automatic = _certificate(config, port)
    return automatic and not cert_file and any(_is_https(url) for _, one, url in _listeners(config) if one == port)


def own_files(config: Config, port: Port) -> tuple[Path, Path]:
    """Return the paths of the certificate that the member creates, and of its key."""
    directory = Path(config.data_dir) / "fixtures" / port
    return directory / "cert.pem", directory / "key.pem"


def listener_tls(config: Config, port: Port, url: str) -> Tls | None:
    """Return the TLS rules of a listener, or None for an http URL."""
    return _rules(config, port) if _is_https(url) else None


def _rules(config: Config, port: Port) -> Tls:
    own = own_files(config, port)
    if port == "client":
        return Tls(
            certificate=Path(config.cert_file or own[0]),
            key=Path(config.key_file or own[1]),
            client_ca=_path(config.trusted_ca_file),
            client_certificates=config.client_cert_auth,
            revoked=_path(config.client_crl_file),
            allowed_names=config.client_cert_allowed_cn,
            allowed_hosts=config.client_cert_allowed_hostname,
            names_are_users=config.client_cert_auth,
            **_protocol(config),
        )
    return Tls(
        certificate=Path(config.peer_cert_file or own[0]),
        key=Path(config.peer_key_file or own[1]),
        client_ca=_path(config.peer_trusted_ca_file),
        client_certificates=config.peer_client_cert_auth,
        revoked=_path(config.peer_crl_file),
        allowed_names=config.peer_cert_allowed_cn,
        allowed_hosts=config.peer_cert_allowed_hostname,
        # The peer port has no users, but the audit log records the name.
        names_are_users=config.peer_client_cert_auth,
        **_protocol(config),
    )


def check_files(config: Config) -> None:
    """Raise ValueError if a file cannot be used, before anything is bound or written."""
    try:
        for _, port, url in _listeners(config):
            rules = listener_tls(config, port, url)
            if rules is not None and not needs_own(config, port):
                ListenerTls(rules)
        if config.peer_cert_file or config.peer_client_cert_file or config.peer_trusted_ca_file:
            dial_tls(config).context()
    except ValueError as error:
        files = {name: value for name, value in asdict(config).items() if name.endswith("_file") and value}
        flags = ["--" + name.replace("_", "-") for name, file in files.items() if str(Path(file)) in str(error)]
        raise ValueError(f"{error}; check {', '.join(flags) or 'the TLS flags'}") from error


def make_files(config: Config) -> None:
    """Create the certificates that the member makes itself, unless valid ones exist.

    Raises:
        OSError: the files cannot be written.
    """
    advertised = {"client": config.advertise_client_urls, "peer": config.initial_advertise_peer_urls}
    for port in PREFIXES:
        if needs_own(config, port):
            from raftkv.transport.http.self_signed import ensure_certificate

            certificate, key = own_files(config, port)
            urls = [*(url for _, one, url in _listeners(config) if one == port), *advertised[port]]
            hosts = [urlsplit(url).hostname or "" for url in urls if _is_https(url)]
            if ensure_certificate(certificate, key, hosts, years=config.self_signed_cert_validity):
                logger.info("created %s, a self-signed certificate: clients cannot verify it", certificate)


def dial_tls(config: Config) -> DialTls:
    """Return the TLS rules for connections to other members."""
    return DialTls(
        certificate=_path(config.peer_client_cert_file or config.peer_cert_file),
        key=_path(config.peer_client_key_file or config.peer_key_file),
        ca=_path(config.peer_trusted_ca_file),
        revoked=_path(config.peer_crl_file) if any(map(_is_https, config.listen_peer_urls)) else None,
        verify=not needs_own(config, "peer"),
        **_protocol(config),
    )


def _protocol(config: Config) -> dict[str, Any]:
    """Return the arguments for the versions and ciphers of `Tls` and `DialTls`."""
    ciphers = _ciphers(config)
    # Without a cipher suite for TLS 1.2, only TLS 1.3 can be used.
    low = "TLS1.3" if config.cipher_suites and not ciphers else config.tls_min_version
    return {"minimum": VERSIONS[low], "maximum": VERSIONS.get(config.tls_max_version), "ciphers": ciphers}


def _ciphers(config: Config) -> tuple[str, ...]:
    return tuple(CIPHERS[name] for name in config.cipher_suites if name in CIPHERS)


def _path(name: str) -> Path | None:
    return Path(name) if name else None


def _is_https(url: str) -> bool:
    return urlsplit(url).scheme == "https"
