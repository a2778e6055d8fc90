"""The properties of certificates that Go accepts, and so etcd, but OpenSSL or gRPC's BoringSSL does not.

These rules decide no handshake. They explain one, because neither library names the property or the file.
"""

import contextlib
import warnings
from collections.abc import Iterator, Sequence
from typing import Any, Literal, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, SignatureAlgorithmOID

from raftkv.system import pem

type Role = Literal["server", "client"]

MIN_RSA_BITS = 2048
_USAGES = {"server": ExtendedKeyUsageOID.SERVER_AUTH, "client": ExtendedKeyUsageOID.CLIENT_AUTH}
_NETSCAPE_TYPE = x509.ObjectIdentifier("2.16.840.1.113730.1.1")
_NETSCAPE_BITS = {"server": 0x40, "client": 0x80}
_WEAK_SIGNATURES = {
    SignatureAlgorithmOID.RSA_WITH_SHA1: "SHA-1",
    SignatureAlgorithmOID.ECDSA_WITH_SHA1: "SHA-1",
    SignatureAlgorithmOID.RSA_WITH_MD5: "MD5",
}
_CURVES = {"secp224r1": "P-224", "secp256r1": "P-256", "secp384r1": "P-384", "secp521r1": "P-521"}
_NEW_KEY = "issue it with a key of RSA 2048, P-256 or P-384"
_UNPARSED = (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension, x509.UnsupportedGeneralNameType)


class Flaw(NamedTuple):
    """A property with its remedy, and the libraries that refuse it in the certificate of the other side."""

    text: str
    openssl: bool = True
    grpc: bool = True


def of_files(certificate: pem.File, ca: pem.File | None, role: Role) -> list[Flaw]:
    """Return the flaws of a certificate and of the CAs above it. Each text names a file. Unreadable files have none."""
    chain, trusted = _load(certificate), _load(ca)
    if not chain:
        return []
    found = _named(f"the certificate {certificate}", _of_leaf(chain[0], role))
    issuers = {one.subject: (one, file) for file, listed in ((certificate, chain[1:]), (ca, trusted)) for one in listed}
    current = chain[0]
    while current.issuer != current.subject and current.issuer in issuers:
        current, file = issuers.pop(current.issuer)
        name = _authority_name(current, file)
        found += _named(name, _of_any(current, role, is_trusted=file is ca))
        if role == "server":
            found += _named(name, _of_constraints(current, chain[0]))
        if file is ca:
            break
    return found


def of_authorities(ca: pem.File, role: Role) -> list[list[Flaw]]:
    """Return the flaws of each CA in a file. They affect all certificates that it has signed."""
    return [_named(_authority_name(one, ca), _of_any(one, role, is_trusted=True)) for one in _load(ca)]


def _load(path: pem.File | None) -> Sequence[x509.Certificate]:
    try:
        loaded = pem.certificates(pem.contents(path)) if path else []
        # The library parses names only when they are used.
        with warnings.catch_warnings(action="ignore"):
            return [one for one in loaded if (one.subject, one.issuer)]
    except OSError, ValueError:
        return []


def _authority_name(authority: x509.Certificate, file: pem.File | None) -> str:
    return f"the CA {authority.subject.rfc4514_string()!r} in {file}"


def _named(name: str, flaws: Iterator[Flaw]) -> list[Flaw]:
    """Put the name of a certificate before its flaws, as far as it can be parsed."""
    found: list[Flaw] = []
    with contextlib.suppress(*_UNPARSED), warnings.catch_warnings(action="ignore"):
        found.extend(flaw._replace(text=f"{name} {flaw.text}") for flaw in flaws)
    return found


def _of_leaf(certificate: x509.Certificate, role: Role) -> Iterator[Flaw]:
    key = certificate.public_key()
    if not isinstance(key, rsa.RSAPublicKey):
        kind = type(key).__name__.removesuffix("PublicKey")
        if isinstance(key, ec.EllipticCurvePublicKey):
            kind = _CURVES.get(key.curve.name, key.curve.name)
        if kind == "P-521" or isinstance(key, ed25519.Ed25519PublicKey):
            # gRPC signs with these keys, but does not offer to verify them.
            if role == "server":
                yield Flaw(f"has a key of {kind}, which gRPC cannot verify: {_NEW_KEY}", openssl=False)
        elif kind not in ("P-256", "P-384"):
            yield Flaw(f"has a key of {kind}, which is not supported: {_NEW_KEY}")
    usage = _extension(certificate, x509.KeyUsage)
    if usage and not usage.digital_signature:
        suffices = usage.key_agreement or (role == "server" and usage.key_encipherment)
        yield Flaw("lacks digitalSignature in its keyUsage: issue it with that usage", openssl=not suffices)
    netscape = next((one.value for one in certificate.extensions if one.oid == _NETSCAPE_TYPE), None)
    if netscape and not int.from_bytes(netscape.public_bytes()[3:4]) & _NETSCAPE_BITS[role]:
        yield Flaw(f"has an nsCertType without {role}: issue it without that extension", grpc=False)
    yield from _of_any(certificate, role, is_trusted=False)


def _of_constraints(authority: x509.Certificate, server: x509.Certificate) -> Iterator[Flaw]:
    constraints = _extension(authority, x509.NameConstraints)
    subtrees = (*(constraints.permitted_subtrees or ()), *(constraints.excluded_subtrees or ())) if constraints else ()
    names = _extension(server, x509.SubjectAlternativeName) or ()
    if all(any(isinstance(one, x509.IPAddress) for one in listed) for listed in (subtrees, names)):
        remedy = "issue the CA without them, or the server's certificate without IP addresses"
        yield Flaw(f"has nameConstraints for IP addresses, which gRPC cannot check: {remedy}", openssl=False)


def _of_any(certificate: x509.Certificate, role: Role, *, is_trusted: bool) -> Iterator[Flaw]:
    """Yield the flaws that CAs can have too. gRPC checks less of a trusted certificate than OpenSSL does."""
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey) and key.key_size < MIN_RSA_BITS:
        yield Flaw(f"has an RSA key of only {key.key_size} bits: {_NEW_KEY}", grpc=False)
    digest = _WEAK_SIGNATURES.get(certificate.signature_algorithm_oid)
    if digest and not is_trusted and certificate.issuer != certificate.subject:
        yield Flaw(f"is signed with {digest}: sign it with SHA-256", grpc=False)
    usages = _extension(certificate, x509.ExtendedKeyUsage)
    if usages and _USAGES[role] not in usages:
        is_any = ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages
        note = ", for which anyExtendedKeyUsage does not count" if is_any else ""
        yield Flaw(f"lacks {role}Auth in its extendedKeyUsage{note}: issue it with that usage", grpc=not is_trusted)
    for one in certificate.extensions:
        if one.critical and isinstance(one.value, x509.UnrecognizedExtension) and one.oid != _NETSCAPE_TYPE:
            text = f"has the unknown critical extension {one.oid.dotted_string}: issue it without that"
            yield Flaw(text, grpc=not is_trusted)


def _extension(certificate: x509.Certificate, kind: type[x509.ExtensionType]) -> Any:
    return next((one.value for one in certificate.extensions if isinstance(one.value, kind)), None)
