"""Certificate revocation lists: they refuse new connections, and close those that are open.

OpenSSL's own check is not used, because it refuses every certificate whose CA has no current list, where etcd serves
it. As in etcd, the signatures and dates of the lists are ignored: the file is trusted like the CA file.

A file that is cut between two lists looks valid. So a list stays in force until another of the same issuer replaces it.
"""

import asyncio
import logging
import ssl
import sys
import warnings
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from raftkv.system.files import stamp

logger = logging.getLogger(__name__)

CHECK_SECONDS = 1.0
"""Interval at which the file is checked for changes while connections are open."""
_MIN_RANDOM_SERIAL = 1 << 32
"""Smallest serial number whose issuer is not compared. Smaller ones come from counters, and recur between CAs."""
_PEM_BEGIN = b"-----BEGIN X509 CRL-----"


class CertificateRefused(Exception):
    """The certificate of the other side is missing or not accepted."""


class _Serial(NamedTuple):
    number: int
    issuer: str | None
    """The issuer's name; None if any list may revoke this number."""


_Lists = dict[tuple[str, int], set[_Serial]]
"""The entries of each list, by the name of its issuer and its position among the lists with that name."""


class Revocations:
    """The lists in one file, and the open connections that they have admitted."""

    def __init__(self, path: Path) -> None:
        """Load one list in DER, or any number of them in PEM.

        Raises:
            ValueError: the file is missing or invalid.
        """
        self._path = path
        self._stamp = stamp(path)
        self._lists = _read(path)
        self._revoked = _entries(self._lists)
        self._problem = ""
        """Why the last reload failed. It is logged only once."""
        self._chains: dict[asyncio.Transport, list[_Serial]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def admit(self, transport: asyncio.Transport) -> None:
        """Check a connection after its handshake, and abort it if its chain is revoked later.

        Raises:
            CertificateRefused: the certificate, or that of one of its CAs, is revoked.
        """
        self._reload()
        chain = _chain(transport.get_extra_info("ssl_object"))
        if refusal := self._refusal(chain):
            raise CertificateRefused(refusal)
        self._chains[transport] = chain
        self._timer = self._timer or asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _refusal(self, chain: list[_Serial]) -> str:
        return next((f"certificate serial {one.number:x} revoked" for one in chain if one in self._revoked), "")

    def _check(self) -> None:
        self._chains = {transport: chain for transport, chain in self._chains.items() if not transport.is_closing()}
        self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check) if self._chains else None
        self._reload()

    def _reload(self) -> None:
        found = stamp(self._path)
        if found == self._stamp:
            return
        try:
            lists = _read(self._path)
        except ValueError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                logger.warning("%s; still using the previous list", error)
            return
        self._stamp, self._problem = found, ""
        self._lists |= lists
        self._revoked = _entries(self._lists)
        if {one.number for one in self._revoked} != {one.number for one in _entries(lists)}:
            issuers = "; ".join(sorted(issuer for issuer, _ in self._lists.keys() - lists.keys()))
            logger.warning("%s lacks a list of %s; still using the previous list until a restart", self._path, issuers)
        ended = [one for one, chain in self._chains.items() if self._refusal(chain) and not one.is_closing()]
        logger.info("reloaded the revocation list %s, which closes %d connections", self._path, len(ended))
        for transport in ended:
            transport.abort()


def _entries(lists: _Lists) -> set[_Serial]:
    return set().union(*lists.values())


def _read(path: Path) -> _Lists:
    """Return the entries of all lists in a file, each with and without its issuer."""
    from cryptography import x509

    try:
        data = path.read_bytes()
        in_pem = [x509.load_pem_x509_crl(_PEM_BEGIN + block) for block in data.split(_PEM_BEGIN)[1:]]
        lists: _Lists = {}
        seen: Counter[str] = Counter()
        for entries in in_pem or [x509.load_der_x509_crl(data)]:
            name = entries.issuer.rfc4514_string()
            lists[name, seen[name]] = {_Serial(one.serial_number, issuer) for one in entries for issuer in (name, None)}
            seen[name] += 1
        return lists
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise ValueError(f"cannot read the certificate revocation list {path}: {reason}") from error
    except (ValueError, TypeError, KeyError, x509.InvalidVersion) as error:
        raise ValueError(f"{path} is not a certificate revocation list in PEM or DER format") from error


def _chain(connection: ssl.SSLObject) -> list[_Serial]:
    """Return the serial numbers of the other side's certificate, and of the CAs that vouch for it."""
    leaf, *authorities = map(_serial, _verified_chain(connection))
    leaf = leaf or _Serial(int(str((connection.getpeercert() or {})["serialNumber"]), 16), None)
    return [leaf, *filter(None, authorities)]


def _serial(der: bytes) -> _Serial | None:
    """Return the serial number of a certificate; None if it is ambiguous, or only OpenSSL can parse it."""
    from cryptography import x509

    try:
        # Older CAs of kubeadm have the serial number 0, of which the library warns.
        with warnings.catch_warnings(action="ignore"):
            certificate = x509.load_der_x509_certificate(der)
            number, issuer, subject = certificate.serial_number, certificate.issuer, certificate.subject
    except (ValueError, x509.InvalidVersion):
        return None
    if number >= _MIN_RANDOM_SERIAL:
        return _Serial(number, None)
    # The number of a root does not come from its counter, so a certificate that it has issued may have the same.
    return None if issuer == subject else _Serial(number, issuer.rfc4514_string())


def _verified_chain(connection: ssl.SSLObject) -> list[bytes]:
    """Return the certificates in DER, from the leaf to the trusted one."""
    if sys.version_info >= (3, 13):
        return connection.get_verified_chain()
    # Older versions have this method only under a private name. They get only security fixes, so it will stay there.
    # No public name can replace it: `getpeercert` returns only the leaf, and the CA file lacks the intermediate CAs
    # that the other side presents, so a revoked one would pass.
    chain = connection._sslobj.get_verified_chain()  # type: ignore[attr-defined]
    return [ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain]
