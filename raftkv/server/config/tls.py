"""TLS configuration: certificates and rules of the member's ports, and of its connections to other members."""

import logging
import ssl
from dataclasses import asdict
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from raftkv.server.config import Config
from raftkv.server.config.tls_settings import PREFIXES, Port, certificate_of, is_https, listen_urls, openssl_ciphers
from raftkv.transport.http.revocations import Revocations
from raftkv.transport.http.tls import DialTls, ListenerTls, Tls
lazy from raftkv.transport.http.self_signed import ensure_certificate

logger = logging.getLogger(__name__)

VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}


def needs_own(config: Config, port: Port) -> bool:
    """Whether the member creates the certificate of this port itself."""
    cert_file, automatic = certificate_of(config, port)
    return automatic and not cert_file and any(is_https(url) for _, one, url in listen_urls(config) if one == port)


def own_files(config: Config, port: Port) -> tuple[Path, Path]:
    """Return the paths of the certificate that the member creates, and of its key."""
    directory = Path(config.data_dir) / "fixtures" / port
    return directory / "cert.pem", directory / "key.pem"


def listener_tls(config: Config, port: Port, url: str) -> Tls | None:
    """Return the TLS rules of a listener, or None for an http URL."""
    if not is_https(url):
        return None
    own_certificate, own_key = own_files(config, port)
    if port == "client":
        return Tls(
            certificate=Path(config.cert_file or own_certificate),
            key=Path(config.key_file or own_key),
            client_ca=_path(config.trusted_ca_file),
            revoked=_path(config.client_crl_file),
            allowed_names=config.client_cert_allowed_cn,
            allowed_hosts=config.client_cert_allowed_hostname,
            names_are_users=config.client_cert_auth,
            **_protocol(config),
        )
    return Tls(
        certificate=Path(config.peer_cert_file or own_certificate),
        key=Path(config.peer_key_file or own_key),
        client_ca=_path(config.peer_trusted_ca_file),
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
        for _, port, url in listen_urls(config):
            rules = listener_tls(config, port, url)
            if rules is not None and not needs_own(config, port):
                ListenerTls(rules)
        if config.peer_cert_file or config.peer_client_cert_file or config.peer_trusted_ca_file:
            dial_tls(config).context()
        if config.peer_crl_file:
            Revocations(Path(config.peer_crl_file))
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
            certificate, key = own_files(config, port)
            urls = [*(url for _, one, url in listen_urls(config) if one == port), *advertised[port]]
            hosts = [urlsplit(url).hostname or "" for url in urls if is_https(url)]
            if ensure_certificate(certificate, key, hosts, years=config.self_signed_cert_validity):
                logger.info("created %s, a self-signed certificate: clients cannot verify it", certificate)


def dial_tls(config: Config) -> DialTls:
    """Return the TLS rules for connections to other members."""
    return DialTls(
        certificate=_path(config.peer_client_cert_file or config.peer_cert_file),
        key=_path(config.peer_client_key_file or config.peer_key_file),
        ca=_path(config.peer_trusted_ca_file),
        revoked=_path(config.peer_crl_file),
        verify=not needs_own(config, "peer"),
        **_protocol(config),
    )


def _protocol(config: Config) -> dict[str, Any]:
    """Return the arguments that `Tls` and `DialTls` have in common."""
    ciphers = openssl_ciphers(config)
    # Without a cipher suite for TLS 1.2, only TLS 1.3 can be used.
    low = "TLS1.3" if config.cipher_suites and not ciphers else config.tls_min_version
    versions = {"minimum": VERSIONS[low], "maximum": VERSIONS.get(config.tls_max_version)}
    return {**versions, "ciphers": ciphers, "generated": config.fail_closed}


def _path(name: str) -> Path | None:
    return Path(name) if name else None
