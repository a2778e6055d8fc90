"""A certificate authority for tests."""

import datetime
import ssl
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from raftkv.client._core.tls import ClientTls

NOW = datetime.datetime.now(datetime.UTC)
DAY = datetime.timedelta(days=1)
HOSTS = ("localhost", "127.0.0.1")


class Authority:
    """Issues certificates as pairs of files, NAME.pem and NAME.key."""

    def __init__(
        self, directory: Path, name: str = "ca", parent: Authority | None = None, *, identifiers: bool = False
    ) -> None:
        """Create a root, or an intermediate authority of `parent`. `identifiers` adds key identifiers."""
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name(name)
        self.file = directory / f"{name}.pem"
        self._parent = parent
        self._identifiers = identifiers
        self.renew()

    def renew(self, left: datetime.timedelta = DAY) -> None:
        """Write the authority's certificate, always with the same key. It is valid for the time `left`."""
        signer = self._parent or self
        builder = _builder(self._name, signer._name, self._key, left)
        if self._identifiers:
            builder = _with_identifiers(builder, self._key, signer._key)
        builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        self.file.write_bytes(builder.sign(signer._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))

    def issue(
        self,
        name: str,
        hosts: Sequence[str] = HOSTS,
        *,
        expired: bool = False,
        left: datetime.timedelta = DAY,
        file: str = "",
        usages: Sequence[x509.ObjectIdentifier] = (),
        identifiers: bool = False,
        self_signed: bool = False,
        serial: int = 0,
        organization: str = "",
    ) -> tuple[Path, Path]:
        """Issue a certificate and return the paths of the certificate and its key. Existing files are replaced, the key
        first."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = _name(name)
        if organization:
            subject = x509.Name([*subject, x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)])
        issuer, signing_key = (subject, key) if self_signed else (self._name, self._key)
        builder = _builder(subject, issuer, key, -DAY if expired else left, serial)
        if identifiers:
            builder = _with_identifiers(builder, key, signing_key)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        names: list[x509.GeneralName] = [_general_name(host) for host in hosts]
        if names:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        certificate = self._directory / f"{file or name}.pem"
        key_file = certificate.with_suffix(".key")
        key_file.write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        certificate.write_bytes(builder.sign(signing_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
        return certificate, key_file

    def client_tls(self, name: str) -> ClientTls:
        """Return the settings of a client that trusts this authority and has a new certificate from it."""
        certificate, key = self.issue(name)
        return ClientTls(ca=self.file, certificate=certificate, key=key)

    def revoke(self, *certificates: Path, der: bool = False) -> Path:
        """Return a revocation list that contains these certificates."""
        builder = x509.CertificateRevocationListBuilder().issuer_name(self._name)
        builder = builder.last_update(NOW - DAY).next_update(NOW + DAY)
        for certificate in certificates:
            number = x509.load_pem_x509_certificate(certificate.read_bytes()).serial_number
            entry = x509.RevokedCertificateBuilder().serial_number(number).revocation_date(NOW - DAY).build()
            builder = builder.add_revoked_certificate(entry)
        encoding = serialization.Encoding.DER if der else serialization.Encoding.PEM
        path = self._directory / "crl"
        path.write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(encoding))
        return path


def trusting(authority: Path) -> ssl.SSLContext:
    """Return a client context. `create_default_context` rejects certificates like these."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority)
    return context


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    lifetime: datetime.timedelta,
    serial: int = 0,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(NOW - 2 * DAY)
        .not_valid_after(NOW + lifetime)
    )


def _with_identifiers(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, signing_key: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    subject = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key())
    return builder.add_extension(subject, critical=False).add_extension(authority, critical=False)


def _name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME if name else NameOID.ORGANIZATION_NAME, name or "none")])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
