"""Checks of the TLS settings that need neither their files nor OpenSSL. They run before any port is bound."""

from typing import Literal
from urllib.parse import urlsplit

from raftkv.server.config import Config, ConfigError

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

type Port = Literal["client", "peer"]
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
        names, hosts = getattr(config, f"{port}_cert_allowed_cn"), getattr(config, f"{port}_cert_allowed_hostname")
        asked, authority = _client_authentication(config, port)
        if names and hosts:
            raise ConfigError(f"--{port}-cert-allowed-cn and --{port}-cert-allowed-hostname are mutually exclusive")
        cert_file, _ = certificate_of(config, port)
        if (asked or authority) and not cert_file:
            raise ConfigError(f"requiring client certificates also requires --{prefix}cert-file and --{prefix}key-file")
        if asked and not authority:
            raise ConfigError(
                f"--{prefix}client-cert-auth has no CA to verify certificates with: set --{prefix}trusted-ca-file to "
                f"the CA that signs those of your {'clients' if port == 'client' else 'members'}"
            )
        for flag, value in (
            ("crl-file", getattr(config, f"{port}_crl_file")),
            ("cert-allowed-cn", names),
            ("cert-allowed-hostname", hosts),
        ):
            if value and not authority:
                raise ConfigError(
                    f"--{port}-{flag} checks client certificates, but none are required: "
                    f"also set --{prefix}client-cert-auth and --{prefix}trusted-ca-file"
                )
    for family, port, url in listen_urls(config):
        if is_https(url) and not any(certificate_of(config, port)):
            raise ConfigError(
                f"TLS key/cert (--{PREFIXES[port]}cert-file, --{PREFIXES[port]}key-file) must be provided for {family} "
                f"url {url} with HTTPS scheme"
            )
    # The peer port has no such check: to turn on TLS, every member needs its files while its own URL is still http.
    if config.trusted_ca_file:
        _check_clients_need_certificates(config)


def _client_authentication(config: Config, port: Port) -> tuple[bool, str]:
    """Return the port's flag `client-cert-auth`, and its CA file."""
    if port == "client":
        return config.client_cert_auth, config.trusted_ca_file
    return config.peer_client_cert_auth, config.peer_trusted_ca_file


def _check_clients_need_certificates(config: Config) -> None:
    """Raise ConfigError if no URL asks for a certificate. An http URL beside an https one lets clients move over."""
    urls = config.listen_client_urls
    flag = "--client-cert-auth" if config.client_cert_auth else "--trusted-ca-file"
    # A CA file alone may be meant for the metrics port, which has no users.
    protected = urls if config.client_cert_auth else (*urls, *config.listen_metrics_urls)
    if not any(map(is_https, protected)):
        raise ConfigError(
            f"{flag} requires client certificates, but --listen-client-urls has no https URL, so {','.join(urls)} "
            "would serve everyone: use https there and in --advertise-client-urls"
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
    if config.cipher_suites and high == "TLS1.2" and not openssl_ciphers(config):
        raise ConfigError(
            "--cipher-suites: these suites require TLS1.3 or are not supported by OpenSSL, but --tls-max-version is "
            "TLS1.2: add one such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
        )


def tls_warnings(config: Config) -> tuple[str, ...]:
    """Return settings that are allowed but probably not intended, one line each."""
    unused = [
        f"--listen-{family}-urls: {url} does not use TLS, although certificates are configured"
        for family, port, url in listen_urls(config)
        if family != "metrics" and not is_https(url) and any(certificate_of(config, port))
    ]
    ignored = [
        f"--{prefix}auto-tls is ignored, because --{prefix}cert-file is set"
        for port, prefix in PREFIXES.items()
        if all(certificate_of(config, port))
    ]
    if obsolete := [name for name in config.cipher_suites if name in OBSOLETE_CIPHERS]:
        rest = "" if openssl_ciphers(config) else "; only TLS1.3 remains"
        ignored.append(f"--cipher-suites: ignoring {', '.join(obsolete)}, which OpenSSL does not support{rest}")
    return (*unused, *ignored)


def listen_urls(config: Config) -> list[tuple[str, Port, str]]:
    """Return every listen URL, with the kind of its flag and the port whose certificate it uses."""
    return [
        *(("client", "client", url) for url in config.listen_client_urls),
        *(("metrics", "client", url) for url in config.listen_metrics_urls),
        *(("peer", "peer", url) for url in config.listen_peer_urls),
    ]


def certificate_of(config: Config, port: Port) -> tuple[str, bool]:
    """Return the configured certificate of a port, and whether the member may create one instead."""
    return (config.cert_file, config.auto_tls) if port == "client" else (config.peer_cert_file, config.peer_auto_tls)


def openssl_ciphers(config: Config) -> tuple[str, ...]:
    """Return OpenSSL's names of the configured cipher suites for TLS 1.2."""
    return tuple(CIPHERS[name] for name in config.cipher_suites if name in CIPHERS)


def is_https(url: str) -> bool:
    """Return whether a URL is served with TLS."""
    return urlsplit(url).scheme == "https"
