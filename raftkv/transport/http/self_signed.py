"""Self-signed certificates (`--auto-tls`): connections are encrypted, but members are not authenticated."""

import datetime
import os
from collections.abc import Iterable
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv.system import pem
from raftkv.transport.http import certificates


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
        found = x509.load_pem_x509_certificate(pem.read(certificate, "certificate").text)
    except OSError, ValueError:
        return False
    return found.not_valid_after_utc > datetime.datetime.now(datetime.UTC)


def _create(hosts: Iterable[str], years: int) -> tuple[bytes, bytes]:
    key = certificates.new_key()
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "raftkv")])
    certificate = (
        # Clients that do not verify host names can still expect localhost.
        certificates.unsigned(name, key, certificates.in_days(365 * years), ["localhost", *hosts])
        .issuer_name(name)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .sign(key, hashes.SHA256())
    )
    return certificates.pem(certificate), certificates.key_pem(key)
