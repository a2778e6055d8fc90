"""The page /certificates, on which a member reports the certificates, CAs and revocations that it uses.

It also has the naming conventions of `raftctl cluster` that members and `raftctl doctor` rely on.
"""

import hashlib
import json
import re
import warnings
from dataclasses import asdict, dataclass
from typing import Any, Self

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives.serialization import Encoding
lazy from cryptography.x509 import NameOID

lazy from raftkv.system import pem

PATH = "/certificates"
_GENERATED_CA = re.compile(r"raftkv (?P<cluster>\w+) (?:client|peer) CA (?P<generation>[0-9]{1,9})")
_SERIES_SHIFT = 64


def series(serial: int) -> int:
    """Return the number that revokes a certificate together with its renewals, which share its upper bits.

    Only `raftctl cluster` issues such serial numbers. A short one is its own series.

    >>> hex(series(0xABC << 128 | 7)), series(7)
    ('0xabc00000000000000000000000000000000', 7)
    """
    return serial >> _SERIES_SHIFT << _SERIES_SHIFT if serial >> 2 * _SERIES_SHIFT else serial


@dataclass(frozen=True, slots=True)
class CertificateInfo:
    """What identifies a certificate."""

    serial: int
    subject: str
    issuer: str
    """The common names of the subject and of the issuer."""
    fingerprint: str
    """SHA-256 of the certificate in DER, in hexadecimal."""
    begins: float
    ends: float
    """The validity, in Unix time."""

    @classmethod
    def of(cls, certificate: x509.Certificate) -> Self:
        """Describe a certificate."""
        return cls(
            certificate.serial_number,
            _common_name(certificate.subject),
            _common_name(certificate.issuer),
            hashlib.sha256(certificate.public_bytes(Encoding.DER)).hexdigest(),
            certificate.not_valid_before_utc.timestamp(),
            certificate.not_valid_after_utc.timestamp(),
        )

    @property
    def generation(self) -> int:
        """The number of its issuer, which each `rotate-ca` raises; 0 if that CA is not from `raftctl cluster`."""
        return int(found["generation"]) if (found := _GENERATED_CA.fullmatch(self.issuer)) else 0

    @property
    def cluster(self) -> str:
        """The beginning of the cluster's token; empty if its issuer is not from `raftctl cluster`."""
        return found["cluster"] if (found := _GENERATED_CA.fullmatch(self.issuer)) else ""


def _common_name(name: x509.Name) -> str:
    return next((str(one.value) for one in reversed(name.get_attributes_for_oid(NameOID.COMMON_NAME))), "")


def describe_pem(data: bytes) -> tuple[CertificateInfo, ...]:
    """Describe the certificates in a PEM file; none if it is invalid, or only OpenSSL can parse it."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return tuple(map(CertificateInfo.of, pem.certificates(data)))
    except ValueError:
        return ()


@dataclass(frozen=True, slots=True)
class PortReport:
    """What the client port or the peer port has loaded."""

    certificate: CertificateInfo
    authorities: tuple[CertificateInfo, ...]
    """The trusted CAs."""
    revoked: frozenset[int]
    """All revoked serial numbers, whether they are listed or remembered."""
    unlisted: frozenset[int] = frozenset()
    """Those of them that the present revocation list lacks."""

    def revokes(self, serial: int) -> bool:
        """Return whether a certificate is revoked, by itself or with its `series`."""
        return serial in self.revoked or series(serial) in self.revoked


@dataclass(frozen=True, slots=True)
class TlsReport:
    """The contents of the page."""

    name: str
    fail_closed: bool
    """Whether the member has --fail-closed."""
    auth_enabled: bool | None
    """Whether authentication is enabled; None: the member has not caught up since its start."""
    refused_calls: int
    """Number of calls that the member has refused since authentication is off."""
    folder: str
    """Absolute path of the member's folder from `raftctl cluster`; empty if its files are arranged differently."""
    client: PortReport | None
    peer: PortReport | None
    """The two ports; None for one without TLS."""

    @property
    def ports(self) -> list[PortReport]:
        """The ports that have TLS."""
        return [port for port in (self.client, self.peer) if port]

    def encode(self) -> bytes:
        """Return the report as JSON. Serial numbers are hexadecimal strings, because they exceed JSON's precision."""
        fields = asdict(self)
        for port in filter(None, (fields["client"], fields["peer"])):
            for certificate in (port["certificate"], *port["authorities"]):
                certificate["serial"] = f"{certificate['serial']:x}"
            for name in ("revoked", "unlisted"):
                port[name] = [f"{serial:x}" for serial in sorted(port[name])]
        return json.dumps(fields).encode() + b"\n"

    @classmethod
    def decode(cls, text: str | bytes) -> Self:
        """Read the result of `encode`. Unknown fields are ignored.

        Raises:
            ValueError: it is not such a report.
        """
        try:
            fields = json.loads(text)
            return cls(
                str(fields["name"]),
                bool(fields["fail_closed"]),
                None if fields["auth_enabled"] is None else bool(fields["auth_enabled"]),
                int(fields["refused_calls"]),
                str(fields["folder"]),
                _port(fields["client"]),
                _port(fields["peer"]),
            )
        except (KeyError, TypeError, OverflowError, RecursionError) as error:
            raise ValueError(f"unexpected contents of {PATH}: {error}") from error


def _port(fields: dict[str, Any] | None) -> PortReport | None:
    if fields is None:
        return None
    revoked, unlisted = (frozenset(int(serial, 16) for serial in fields[name]) for name in ("revoked", "unlisted"))
    authorities = tuple(map(_certificate, fields["authorities"]))
    return PortReport(_certificate(fields["certificate"]), authorities, revoked, unlisted)


def _certificate(fields: dict[str, Any]) -> CertificateInfo:
    subject, issuer, fingerprint = (str(fields[name]) for name in ("subject", "issuer", "fingerprint"))
    begins, ends = float(fields["begins"]), float(fields["ends"])
    return CertificateInfo(int(fields["serial"], 16), subject, issuer, fingerprint, begins, ends)
