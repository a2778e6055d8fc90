"""Moves the dates of a recorded directory of `raftctl cluster`, so that its certificates never expire."""

import functools
import re
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

_SIGNED = re.compile(rb"-----BEGIN (CERTIFICATE|X509 CRL)-----.*?-----END \1-----\n", re.DOTALL)


def redate(root: Path, authorities: Path, shift: timedelta) -> None:
    """Sign each certificate and revocation list below `root` again, with later dates and otherwise as it was.

    `authorities` is the folder with the keys of the CAs.
    """
    keys: dict[x509.Name, EllipticCurvePrivateKey] = {}
    for data in map(Path.read_bytes, authorities.glob("*.pem")):
        key = load_pem_private_key(data, None)
        assert isinstance(key, EllipticCurvePrivateKey)
        keys[x509.load_pem_x509_certificate(data).subject] = key

    # Signatures are random, and all copies of a certificate must stay equal.
    @functools.cache
    def signed(block: bytes, kind: bytes) -> bytes:
        if kind == b"CERTIFICATE":
            old = x509.load_pem_x509_certificate(block)
            dates = old.not_valid_before_utc + shift, old.not_valid_after_utc + shift
            new = x509.CertificateBuilder(
                old.issuer, old.subject, old.public_key(), old.serial_number, *dates, list(old.extensions)
            )
            return new.sign(keys[old.issuer], SHA256()).public_bytes(Encoding.PEM)
        crl = x509.load_pem_x509_crl(block)
        assert crl.next_update_utc is not None
        dates = crl.last_update_utc + shift, crl.next_update_utc + shift
        builder = x509.CertificateRevocationListBuilder(crl.issuer, *dates, list(crl.extensions), list(crl))
        return builder.sign(keys[crl.issuer], SHA256()).public_bytes(Encoding.PEM)

    for path in (*root.rglob("*.pem"), *root.rglob("*.crt")):
        path.write_bytes(_SIGNED.sub(lambda found: signed(found[0], found[1]), path.read_bytes()))
