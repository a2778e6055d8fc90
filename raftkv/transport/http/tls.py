"""TLS contexts of all listeners and of connections to other members.

Listeners check their files in each handshake, so replaced files take effect with the next connection. While new files
are invalid (for example because the key is written after its certificate), the previous ones stay in use.

Where OpenSSL's rules differ from those of Go, and so of etcd, Go's apply: every certificate in a CA file is trusted,
whether or not it is a root, and a wildcard may precede a single label (`*.etcd`). Where a difference remains,
`explain` adds the property and a remedy to the error. The modules that read and judge files are imported on first use,
because a member without TLS does not need them.
"""

import asyncio
import logging
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Literal

from raftkv.system.files import stamp
from raftkv.transport.http.revocations import CertificateRefused, Revocations
lazy from raftkv.system import pem
lazy from raftkv.system.certificate_flaws import of_files

logger = logging.getLogger(__name__)

_DEFAULT_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""Ciphers for TLS 1.2: Python's default without its CBC suites, which Go does not offer either."""
_HOST_MISMATCH = 62
_OUTDATED = (9, 10)
_UNKNOWN_CA = (2, 19, 20, 21)
_NEW_KEY = "issue it with a key of RSA 2048, P-256 or P-384"
_CONSTRAINED = "issue it only for names that the nameConstraints of its CA permit"
_NOT_A_CA = "issue its CA with basicConstraints CA:TRUE, and with keyCertSign in its keyUsage"
_REMEDIES = {
    7: "if two trusted CAs have the same name, issue certificates with key identifiers (authorityKeyIdentifier and "
    "subjectKeyIdentifier), or rename one CA; otherwise the CA file has another key than the CA that signed",
    **dict.fromkeys(_OUTDATED, "check the clocks, or renew it"),
    18: "add it to the CA file. If a CA signed it, its subject equals the CA's: issue it with another subject, or with "
    "key identifiers (authorityKeyIdentifier and subjectKeyIdentifier)",
    **dict.fromkeys(
        _UNKNOWN_CA, "add the CA that signed it to the CA file. If that CA is retired, replace the certificate instead"
    ),
    **dict.fromkeys((24, 32, 79), _NOT_A_CA),
    25: "its chain has more intermediate CAs than the pathlen of a CA allows: issue it from a higher CA",
    26: "issue it with the extended key usages serverAuth and clientAuth, with digitalSignature in its keyUsage, and "
    "without nsCertType. A CA with extended key usages needs both too, and anyExtendedKeyUsage does not count",
    34: "it or its CA has an unknown critical extension: issue it without that",
    **dict.fromkeys((47, 48), _CONSTRAINED),
    66: f"an RSA key needs at least 2048 bits: {_NEW_KEY}",
    67: "the RSA key of its CA needs at least 2048 bits: replace that CA",
    68: "it or an intermediate CA is signed with SHA-1 or MD5: sign it with SHA-256",
    94: "its key has explicit curve parameters: issue it with a named curve, such as P-256",
    _HOST_MISMATCH: "add the host to its subject alternative names",
}
"""Remedies by OpenSSL's verification error (X509_V_ERR_…). Without key identifiers, OpenSSL finds an issuer by its name
alone, where Go tries the signature of each candidate. Python has no way to change that."""
_GENERATED_REMEDIES = {
    **dict.fromkeys(_OUTDATED, "check the clocks, or run `raftctl cluster renew` and copy the folders"),
    **dict.fromkeys(
        _UNKNOWN_CA,
        "its CA is retired, foreign, or newer than this member's folder. Do not add that CA: run `raftctl cluster "
        "sync`, and copy the current folders to both sides",
    ),
    _HOST_MISMATCH: "give that member its new address with `raftctl cluster move`",
}
"""The remedies that differ for files from `raftctl cluster`."""


@dataclass(init=False, eq=False, repr=False, frozen=True, slots=True, kw_only=True)
class _Shared:
    """The settings that listeners and outgoing connections share."""

    minimum: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2
    maximum: ssl.TLSVersion | None = None
    ciphers: tuple[str, ...] = ()
    """Ciphers for TLS 1.2, by their OpenSSL names."""
    generated: bool = False
    """Whether the files are from `raftctl cluster`, whose commands are then the remedies."""

    def explain(self, error: ssl.SSLError) -> str:
        """Return why a handshake has failed, with a remedy."""
        if not isinstance(error, ssl.SSLCertVerificationError):
            return (
                f"the TLS handshake failed ({_reason(error)}): run `raftkv check` for the members at both ends, and "
                "compare their --cipher-suites and TLS versions"
            )
        remedies = _REMEDIES | _GENERATED_REMEDIES if self.generated else _REMEDIES
        remedy = remedies.get(error.verify_code, "OpenSSL refuses it or its CA: examine both with `openssl verify`")
        return f"{error.verify_message}: {remedy}"

    def _configure(
        self, context: ssl.SSLContext, certificate: Path | None, key: Path | None, ca: Path | None
    ) -> ssl.SSLContext:
        """Apply these settings to a context, and load files into it."""
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.minimum_version = self.minimum
        if self.maximum is not None:
            context.maximum_version = self.maximum
        context.set_ciphers(_DEFAULT_CIPHERS)
        if self.ciphers:
            try:
                context.set_ciphers(":".join(self.ciphers))
            except ssl.SSLError as error:
                names = ", ".join(self.ciphers)
                raise ValueError(f"{ssl.OPENSSL_VERSION} does not support any of the ciphers {names}") from error
        try:
            _load(context, certificate, key, ca)
        except (OSError, ValueError) as error:
            raise ValueError(f"cannot use the TLS files: {_problem(error, certificate, key, ca)}") from error
        return context


@dataclass(repr=False, frozen=True, slots=True, kw_only=True)
class Tls(_Shared):
    """TLS settings of a listener. Certificates and keys are PEM files; the revocation list is PEM or DER."""

    certificate: Path
    key: Path
    client_ca: Path | None = None
    """If set, clients need a certificate signed by this authority."""
    revoked: Path | None = None
    allowed_names: tuple[str, ...] = ()
    """Accepted common names of client certificates; empty: any."""
    allowed_hosts: tuple[str, ...] = ()
    """Host names or addresses, one of which a client certificate must contain; empty: any."""
    names_are_users: bool = False
    """Whether the common name of a client certificate is the name of the user."""

    @property
    def requires_certificate(self) -> bool:
        """Whether clients must present a certificate."""
        return self.client_ca is not None

    def context(self) -> ssl.SSLContext:
        """Return the context of a listener.

        Raises:
            ValueError: a file is missing or not PEM, or the key does not match the certificate.
        """
        # Avoid create_default_context: it rejects certificates that etcd accepts.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_alpn_protocols(["h2", "http/1.1"])
        # Disable session tickets, because a resumed session would bypass the checks of the certificate.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
        # As in Go. A second handshake would bypass these checks too, and the limits on handshakes.
        context.options |= ssl.OP_NO_RENEGOTIATION
        # Follow the client's order of ciphers. Go prefers AES-128 with SHA-256, which is cheaper than OpenSSL's choice.
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
        if self.requires_certificate:
            context.verify_mode = ssl.CERT_REQUIRED
        return self._configure(context, self.certificate, self.key, self.client_ca)


@dataclass(repr=False, frozen=True, slots=True, kw_only=True)
class DialTls(_Shared):
    """TLS settings of connections to other members."""

    certificate: Path | None = None
    key: Path | None = None
    ca: Path | None = None
    """Authority that signed the other members' certificates; None: any that the system trusts."""
    revoked: Path | None = None
    """Revocation lists, which the owner of the connections applies."""
    verify: bool = True

    def context(self) -> ssl.SSLContext:
        """Return the context of an outgoing connection. Errors are those of `Tls.context`."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_alpn_protocols(["h2"])
        context.check_hostname = False
        if self.verify:
            context.sslobject_class, context.sslsocket_class = _HostCheckingObject, _HostCheckingSocket
            if self.ca is None:
                _trust_system(context)
        else:
            context.verify_mode = ssl.CERT_NONE
        return self._configure(context, self.certificate, self.key, self.ca)

    def presented(self) -> bytes:
        """Return the certificate in DER, as the other side receives it: without OpenSSL's trust settings.

        Raises:
            OSError, ValueError: the files cannot be used.
        """
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        _load(server, self.certificate, self.key, None)
        return handshake_in_memory(server, DialTls(verify=False).context()).getpeercert(binary_form=True) or b""

    def flaws(self) -> list[str]:
        """Return the properties of this certificate for which other members refuse it."""
        return _flaws(self.certificate, self.ca, "client", grpc=False)


def handshake_in_memory(server: ssl.SSLContext, client: ssl.SSLContext, host: str | None = None) -> ssl.SSLObject:
    """Connect two contexts, and return the client's side. Raise the SSLError of the side that fails first."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    calling = client.wrap_bio(to_client, to_server, server_hostname=host)
    waiting = [calling, server.wrap_bio(to_server, to_client, server_side=True)]
    while waiting:
        side = waiting.pop(0)
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            if not (to_server.pending or to_client.pending):
                raise
            waiting.append(side)
    return calling


def depends_on_caller(error: ssl.SSLError) -> bool:
    """Return whether a handshake may succeed for a caller that trusts other CAs, or uses another host name."""
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in (*_UNKNOWN_CA, 18, _HOST_MISMATCH)


# The host is checked as a part of the handshake, so that no caller can forget it or send data before it.


class _HostCheckingObject(ssl.SSLObject):
    def do_handshake(self) -> None:
        super().do_handshake()
        _check_host(self.getpeercert() or {}, self.server_hostname)


class _HostCheckingSocket(ssl.SSLSocket):
    def do_handshake(self, block: bool = False) -> None:
        super().do_handshake(block)
        _check_host(self.getpeercert() or {}, self.server_hostname)


def _check_host(certificate: Mapping[str, Any], host: str | None) -> None:
    """Raise SSLCertVerificationError unless a verified certificate is valid for the host."""
    names = certificate.get("subjectAltName", ())
    if not any(kind == "DNS" for kind, _ in names):
        # As in OpenSSL, the common name counts if there is no other name.
        names = (*names, ("DNS", common_name(certificate)))
    if not host or not matches_host({"subjectAltName": names}, host):
        mismatch = f"Hostname mismatch, certificate is not valid for {host!r}"
        error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, mismatch)
        error.verify_code, error.verify_message = _HOST_MISMATCH, mismatch
        raise error


def _load(context: ssl.SSLContext, certificate: Path | None, key: Path | None, ca: Path | None) -> None:
    if certificate is not None:
        chain, secret = pem.read(certificate, "certificate"), pem.read(key or certificate, "private key")
        with chain.for_openssl() as chain_path, secret.for_openssl() as key_path:
            context.load_cert_chain(chain_path, key_path, password=_no_password)
    if ca is not None:
        with pem.read(ca, "certificate").for_openssl() as path:
            context.load_verify_locations(path)


def _trust_system(context: ssl.SSLContext) -> None:
    for block in pem.system_authorities():
        context.load_verify_locations(cadata=block.der)


def _flaws(certificate: Path | None, ca: Path | None, role: Literal["server", "client"], *, grpc: bool) -> list[str]:
    """Return the properties of a certificate that OpenSSL refuses, or with `grpc` that either library refuses."""
    if certificate is None:
        return []
    return [one.text for one in of_files(certificate, ca, role) if one.openssl or grpc]


def _reason(error: ssl.SSLError) -> str:
    return (getattr(error, "reason", None) or str(error)).lower().replace("_", " ")


def _problem(error: OSError | ValueError, certificate: Path | None, key: Path | None, ca: Path | None) -> str:
    """Explain why TLS files could not be loaded, and name the file."""
    if not isinstance(error, ssl.SSLError):
        return f"{error.filename}: {str(error.strerror).lower()}" if isinstance(error, OSError) else str(error)
    if error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
        return f"the key {key} does not match the certificate {certificate}, which must be the first in its file"
    if error.reason in ("EE_KEY_TOO_SMALL", "CA_KEY_TOO_SMALL", "CA_MD_TOO_WEAK"):
        weak = f"{certificate} has an RSA key below 2048 bits, or a signature with SHA-1: issue it again"
        return "; ".join(_flaws(certificate, None, "server", grpc=False)) or weak
    named = " or ".join(str(path) for path in (certificate, key, ca) if path is not None)
    return f"a PEM block in {named} is damaged, or of a type that OpenSSL lacks: replace that file"


def _no_password() -> str:
    raise ValueError("the key is encrypted; remove its password")


class ListenerTls:
    """Authenticates the clients of a listener, and reloads its files when they change."""

    def __init__(self, tls: Tls, revocations: Revocations | None = None) -> None:
        """Load the files. `revocations` is `tls.revoked`, if that is loaded already.

        Raises:
            ValueError: a file is missing or invalid.
        """
        self._tls = tls
        self._files = [path for path in (tls.certificate, tls.key, tls.client_ca) if path is not None]
        self._stamps = list(map(stamp, self._files))
        self._failure: object = None
        """The stamps and the error of a failed reload, which is logged only once."""
        self.loaded = b"", b""
        """The certificate and the CA bundle that are in use, in PEM."""
        self._is_examined = False
        self._current = self._load()
        self._revocations = revocations or (None if tls.revoked is None else Revocations(tls.revoked))
        self.explain = tls.explain
        self.requires_certificate = tls.requires_certificate

    def _load(self) -> ssl.SSLContext:
        tls = self._tls
        context = tls.context()
        try:
            # A file that changes in between has a new `stamp`, and is loaded again.
            self.loaded = pem.contents(tls.certificate), pem.contents(tls.client_ca) if tls.client_ca else b""
        except OSError as error:
            raise ValueError(f"cannot use the TLS file {error.filename}: {error.strerror}") from error
        self._is_examined = False
        return context

    def log_own_flaws(self) -> None:
        """Log the properties for which some clients refuse this listener's certificate, once for each set of files."""
        if not self._is_examined:
            self._is_examined = True
            for flaw in _flaws(self._tls.certificate, self._tls.client_ca, "server", grpc=True):
                logger.warning("a TLS handshake failed, and %s", flaw)

    def current_context(self) -> ssl.SSLContext:
        """Return the context for a new handshake, after loading the files again if they have changed."""
        found = list(map(stamp, self._files))
        if found != self._stamps:
            try:
                self._current = self._load()
            except ValueError as error:
                # The next handshake tries again: the cause may be a permission or a limit, and fixing that does not
                # change the file's `stamp`.
                if (found, str(error)) != self._failure:
                    self._failure = found, str(error)
                    logger.warning("%s; still using the previous files", error)
            else:
                self._stamps, self._failure = found, None
                logger.info("reloaded the TLS files %s", ", ".join(map(str, self._files)))
        return self._current

    def authenticate(self, transport: asyncio.Transport) -> str:
        """Return the user named by the client's certificate, or an empty string. Call it after the handshake.

        The connection is aborted if the certificate is revoked later.

        Raises:
            CertificateRefused: the certificate is missing, revoked or not allowed.
        """
        if not self._tls.requires_certificate:
            return ""
        connection: ssl.SSLObject = transport.get_extra_info("ssl_object")
        certificate = connection.getpeercert()
        if not certificate:
            raise CertificateRefused("the client has no certificate")
        if connection.session_reused:
            raise CertificateRefused("a resumed session has no certificate")
        name = common_name(certificate)
        if self._tls.allowed_names and name not in self._tls.allowed_names:
            raise CertificateRefused(f"client certificate authentication failed: the name {name!r} is not allowed")
        hosts = self._tls.allowed_hosts
        if hosts and not any(matches_host(certificate, host) for host in hosts):
            raise CertificateRefused(
                f"client certificate authentication failed: it is not valid for {' or '.join(hosts)}"
            )
        if self._revocations is not None:
            self._revocations.admit(transport)
        return name if self._tls.names_are_users else ""


def common_name(certificate: Mapping[str, Any]) -> str:
    """Return the subject's last common name, or an empty string."""
    names = [value for part in certificate.get("subject", ()) for kind, value in part if kind == "commonName"]
    return str(names[-1]) if names else ""


def matches_host(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether a certificate is valid for a host name or address. `*` matches exactly the first label."""
    names = certificate.get("subjectAltName", ())
    try:
        address = ip_address(host)
    except ValueError:
        known = {str(name).lower().rstrip(".") for kind, name in names if kind == "DNS"}
        host = host.lower().rstrip(".")
        return host in known or f"*.{host.partition('.')[2]}" in known
    return any(kind == "IP Address" and name != "<invalid>" and ip_address(name) == address for kind, name in names)
