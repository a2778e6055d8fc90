"""A certificate authority (CA)."""

import datetime
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv.protocol import tls_report
from raftkv.transport.http.certificates import CLOCK_SKEW, Key, in_days, new_key, unsigned

CA_DAYS = 3653
"""Lifetime of a CA: ten years."""
CERTIFICATE_LIFETIME = datetime.timedelta(days=365)
"""Lifetime of the certificate of a member or a user."""
_SIGNS_CERTIFICATES_AND_LISTS = x509.KeyUsage(
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


@dataclass(frozen=True)
class Authority:
    """A CA with its private key."""

    certificate: x509.Certificate
    key: Key

    @classmethod
    def create(cls, name: str) -> Self:
        """Return a new root CA with this common name."""
        key = new_key()
        builder = (
            unsigned(_subject(name), key, in_days(CA_DAYS))
            .issuer_name(_subject(name))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_SIGNS_CERTIFICATES_AND_LISTS, critical=True)
        )
        return cls(builder.sign(key, hashes.SHA256()), key)

    def issue(
        self,
        name: str,
        key: Key,
        hosts: Sequence[str] = (),
        *,
        series: int = 0,
        lifetime: datetime.timedelta = CERTIFICATE_LIFETIME,
    ) -> x509.Certificate:
        """Return a client certificate that does not outlast the CA, which must not have expired.

        Args:
            name, key: the holder's common name and key.
            hosts: the hosts for which it is also a server certificate.
            series: the series of its serial number; 0: none.
            lifetime: the time for which it is valid.
        """
        expires = min(in_days(0) + lifetime, self.certificate.not_valid_after_utc)
        serial = x509.random_serial_number() | 1
        if series:
            serial += series - tls_report.series(serial)
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if hosts else [])]
        return (
            unsigned(_subject(name), key, expires, hosts, serial)
            .issuer_name(self.certificate.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
            .sign(self.key, hashes.SHA256())
        )

    def revocation_list(self, serials: Iterable[int]) -> x509.CertificateRevocationList:
        """Return a list that revokes these serial numbers, and needs no renewal."""
        since = in_days(0) - CLOCK_SKEW
        builder = x509.CertificateRevocationListBuilder().issuer_name(self.certificate.subject)
        for serial in serials:
            entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(since)
            builder = builder.add_revoked_certificate(entry.build())
        return builder.last_update(since).next_update(in_days(CA_DAYS)).sign(self.key, hashes.SHA256())


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
