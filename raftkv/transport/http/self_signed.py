"""Self-signed certificates (`--auto-tls`): connections are encrypted, but members are not authenticated."""

import datetime
import os
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID


def ensure_certificate(certificate: Path, key: Path, hosts: Iterable[str], *, years: int) -> bool:
    """Create a self-signed certificate and its key, unless an unexpired pair exists. Return whether they are new.

    Args:
        certificate: the certificate's PEM file.
        key: the private key's PEM file.
        hosts: the names and addresses for which a new certificate is valid, in addition to localhost.
        years: the lifetime of a new certificate.

    Raises:
        OSError: the files cannot be written.
    """
    if key.exists() and _is_current(certificate):
        return False
    certificate.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    certificate_pem, key_pem = _create(hosts, years)
    key.unlink(missing_ok=True)
    with os.fdopen(os.open(key, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(key_pem)
    certificate.write_bytes(certificate_pem)
    return True


def _is_current(certificate: Path) -> bool:
    try:
        found = x509.load_pem_x509_certificate(certificate.read_bytes())
    except (OSError, ValueError):
        return False
    return found.not_valid_after_utc > datetime.datetime.now(datetime.UTC)


def _create(hosts: Iterable[str], years: int) -> tuple[bytes, bytes]:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "raftkv")])
    now = datetime.datetime.now(datetime.UTC)
    # Clients that do not verify host names can still expect localhost.
    names = dict.fromkeys(["localhost", *hosts])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(minutes=5))
        .not_valid_after(now + datetime.timedelta(days=365 * years))
        .add_extension(x509.SubjectAlternativeName([_general_name(host) for host in names if host]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .sign(key, hashes.SHA256())
    )
    key_pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return certificate.public_bytes(serialization.Encoding.PEM), key_pem


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
