"""What all keys and certificates that raftkv creates have in common."""

import datetime
from collections.abc import Iterable
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

type Key = ec.EllipticCurvePrivateKey

CLOCK_SKEW = datetime.timedelta(hours=1)
"""Time by which a certificate is backdated, so that a machine with a slow clock accepts it."""


def new_key() -> Key:
    """Return a key on the curve P-256, which Go, OpenSSL and gRPC all support."""
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: Key) -> bytes:
    """Return a key in PEM, without a password."""
    plain = serialization.NoEncryption()
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)


def pem(*signed: x509.Certificate | x509.CertificateRevocationList) -> bytes:
    """Return the contents of a PEM file with these certificates or revocation lists."""
    return b"".join(one.public_bytes(serialization.Encoding.PEM) for one in signed)


def in_days(days: int) -> datetime.datetime:
    """Return the time that is `days` from now."""
    return datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=days)


def unsigned(
    subject: x509.Name, key: Key, expires: datetime.datetime, hosts: Iterable[str] = (), serial: int = 0
) -> x509.CertificateBuilder:
    """Begin a certificate. The caller adds its issuer and its uses.

    Args:
        expires: the end of its validity.
        hosts: the host names and IP addresses for which it is valid.
        serial: its serial number; 0: a random one.
    """
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(in_days(0) - CLOCK_SKEW)
        .not_valid_after(expires)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    names = [general_name(host) for host in dict.fromkeys(hosts) if host]
    return builder.add_extension(x509.SubjectAlternativeName(names), critical=False) if names else builder


def general_name(host: str) -> x509.GeneralName:
    """Return the subject alternative name for a host name or an IP address."""
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
