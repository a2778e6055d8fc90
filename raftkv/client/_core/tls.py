"""TLS settings of the client."""

import contextlib
import os
import socket
import ssl
import time
import warnings
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

lazy from cryptography import x509

lazy from raftkv.protocol.tls_report import describe_pem
lazy from raftkv.system import pem
lazy from raftkv.system.certificate_flaws import of_files

type File = str | os.PathLike[str]


@dataclass(frozen=True, slots=True)
class Credentials:
    """The contents of the files of `ClientTls`, and the name to expect in the server's certificate."""

    roots: bytes | None
    key: bytes | None = field(repr=False)
    chain: bytes | None
    server_name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientTls:
    """The certificates to trust and to present. Files are in PEM, and are read again after a connection has failed."""

    ca: File | None = None
    """CA bundle used to verify servers; None: the system's CAs, or those in SSL_CERT_FILE and SSL_CERT_DIR."""
    certificate: File | None = None
    key: File | None = None
    server_name: str = ""
    """Name expected in the servers' certificates, instead of the host of the endpoint."""
    verify: bool = True
    """False: accept any certificate. An attacker on the network can then read and change everything."""

    def absolute(self) -> Self:
        """Return these settings with absolute paths, which stay valid if the program changes its directory.

        Example:
            tls = ClientTls(ca="ca.pem").absolute()
        """
        ca, certificate, key = (path and Path(path).absolute() for path in (self.ca, self.certificate, self.key))
        return replace(self, ca=ca, certificate=certificate, key=key)

    def read(self) -> Credentials:
        """Read the files.

        Raises:
            OSError: a file cannot be read.
            ValueError: a file has the wrong content, or only one of `certificate` and `key` is given.

        Example:
            print(b"BEGIN CERTIFICATE" in ClientTls(ca="ca.pem").read().roots)  # True
        """
        if (self.certificate is None) != (self.key is None):
            raise ValueError("a client certificate needs both `certificate` and `key`")
        roots = None if self.ca is None else pem.read(self.ca, "certificate").text
        if self.certificate is None or self.key is None:
            return Credentials(roots, None, None, self.server_name)
        key, chain = pem.read(self.key, "private key"), pem.read(self.certificate, "certificate")
        if _mismatch(self.certificate, self.key):
            raise ValueError(f"the key {self.key} does not match the certificate {self.certificate}")
        return Credentials(roots, key.text, chain.text, self.server_name)

    def credentials(self, address: str, seconds: float) -> Credentials:
        """Return the credentials for a connection to host:port. Without `verify`, this connects for up to `seconds`.

        Raises:
            OSError, ValueError: as `read`; without `verify`, also if the server cannot be reached.

        Example:
            credentials = ClientTls(ca="ca.pem", server_name="db1").credentials("10.0.0.1:2379", 5)
            print(credentials.server_name)  # db1
        """
        found = self.read()
        if self.verify:
            # On a system without CAs, gRPC uses its own.
            roots = found.roots or b"".join(block.text for block in pem.system_authorities()) or None
            return replace(found, roots=roots)
        # gRPC cannot skip the verification, so trust the certificate that the server presents now.
        roots, name = self._presented(address, seconds)
        return Credentials(roots, found.key, found.chain, name)

    def validity_problem(self) -> str:
        """Return why no server accepts the client's certificate at this time, with the remedy; empty if one may.

        Example:
            tls = ClientTls(ca="ca.pem", certificate="client.pem", key="client-key.pem")
            print(tls.validity_problem() or "valid")  # valid
        """
        try:
            chain = describe_pem(pem.contents(self.certificate)) if self.certificate else ()
        except OSError, ValueError:
            return ""
        for one in chain[:1]:
            begins, ends = (time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(when)) for when in (one.begins, one.ends))
            if one.ends <= time.time():
                remedy = "run `raftctl cluster renew`, and copy the folders" if one.cluster else "renew it"
                return f"the client certificate {self.certificate} expired at {ends}: {remedy}"
            if one.begins > time.time():
                return f"the client certificate {self.certificate} is not valid before {begins}: check the clocks"
        return ""

    def _presented(self, address: str, seconds: float) -> tuple[bytes, str]:
        """Return a server's certificate in PEM, and a name for which it is valid."""
        host, _, port = address.rpartition(":")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(["h2"])
        if self.certificate is not None and self.key is not None:
            _load(context, self.certificate, self.key)
        with (
            socket.create_connection((host.strip("[]"), int(port)), seconds) as plain,
            context.wrap_socket(plain, server_hostname=self.server_name or host.strip("[]")) as secured,
        ):
            shown = secured.getpeercert(binary_form=True) or b""
        # The library warns of a serial number that is not positive.
        with warnings.catch_warnings(action="ignore"):
            certificate = x509.load_der_x509_certificate(shown)
        names: list[str] = []
        with contextlib.suppress(x509.ExtensionNotFound):
            known = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
            names += [*known.get_values_for_type(x509.DNSName), *map(str, known.get_values_for_type(x509.IPAddress))]
        names += [str(found.value) for found in certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
        return ssl.DER_cert_to_PEM_cert(shown).encode(), names[0].replace("*", "any") if names else host


def own_problem(tls: ClientTls, cause: str) -> str:
    """Return `cause`, made more precise if the client's certificate is outdated or has a flaw. Blocks."""
    flaws = [one.text for one in of_files(tls.certificate, tls.ca, "client")] if tls.certificate else []
    return tls.validity_problem() or "; ".join([cause, *flaws])


def _load(context: ssl.SSLContext, certificate: File, key: File) -> None:
    with pem.read(certificate, "certificate").for_openssl() as chain, pem.read(key, "private key").for_openssl() as own:
        context.load_cert_chain(chain, own)


def _mismatch(certificate: File, key: File) -> bool:
    """Return whether a key belongs to another certificate. gRPC would fail to connect without saying why."""
    try:
        _load(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), certificate, key)
    except ssl.SSLError as error:
        # Ignore all other errors: gRPC has its own TLS library, which may accept files that Python's refuses.
        return error.reason in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED")
    return False
