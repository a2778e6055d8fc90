"""Certificate revocation lists: they refuse new connections, and close those that are open.

OpenSSL's own check is not used, because it refuses every certificate whose CA has no current list, where etcd serves
it. As in etcd, the signatures and dates of the lists are ignored: the file is trusted like the CA file.

An older list looks valid, and so does a file that is cut between two lists. Every entry therefore stays in force, and
a record keeps it across restarts. The record is a text file with a line for each entry: the serial number in
hexadecimal, a space, and the issuer's name as a JSON string.
"""

import asyncio
import json
import logging
import ssl
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

lazy from cryptography import x509

from raftkv.protocol.tls_report import series
from raftkv.system.files import replacing, stamp, sync_name
lazy from raftkv.system import pem
lazy from raftkv.system.text import InputError, decode

logger = logging.getLogger(__name__)

CHECK_SECONDS = 1.0
"""Interval at which the file is checked for changes while connections are open."""
_MIN_RANDOM_SERIAL = 1 << 32
"""Smallest serial number whose issuer is not compared. Smaller ones come from counters, and recur between CAs."""
_LOGGED_SERIALS = 5
"""Maximum number of serial numbers in one warning."""


class CertificateRefused(Exception):
    """The certificate of the other side is missing or not accepted."""


class _Serial(NamedTuple):
    number: int
    issuer: str | None
    """The issuer's name; None if any list may revoke this number."""


class Revocations:
    """The lists in one file, and the open connections that they have admitted."""

    def __init__(
        self, path: Path | None, record: Path | None = None, reloaded: Callable[[], None] = lambda: None
    ) -> None:
        """Load the lists.

        Args:
            path: one list in DER, or any number of them in PEM; None: only the record applies.
            record: the file that keeps all entries ever seen; None: they are kept only in memory.
            reloaded: called after a changed file has been loaded.

        Raises:
            ValueError: the lists are missing or invalid, or the record cannot be read.
        """
        self._path = path
        self._reloaded = reloaded
        self._stamp = path and stamp(path)
        self._record = None if record is None else _Record(record)
        self._revoked: set[_Serial] = set()
        self.unlisted: frozenset[int] = frozenset()
        """The serial numbers that stay revoked although the file lacks them."""
        self._accept(set() if path is None else _read(path))
        self._problem = ""
        """Why the last reload failed. It is logged only once."""
        self._chains: dict[asyncio.Transport, list[_Serial]] = {}
        self._timer: asyncio.TimerHandle | None = None

    @property
    def serials(self) -> frozenset[int]:
        """All revoked serial numbers."""
        return frozenset(one.number for one in self._revoked)

    def admit(self, transport: asyncio.Transport) -> None:
        """Check a connection after its handshake, and abort it if its chain is revoked later.

        Raises:
            CertificateRefused: the certificate, or that of one of its CAs, is revoked.
        """
        self.reload()
        chain = _chain(transport.get_extra_info("ssl_object"))
        if refusal := self._refusal(chain):
            raise CertificateRefused(refusal)
        self._chains[transport] = chain
        self._timer = self._timer or asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _refusal(self, chain: list[_Serial]) -> str:
        return next((f"certificate serial {one.number:x} revoked" for one in chain if self._is_revoked(one)), "")

    def _is_revoked(self, serial: _Serial) -> bool:
        return serial in self._revoked or _Serial(series(serial.number), serial.issuer) in self._revoked

    def _check(self) -> None:
        self._chains = {transport: chain for transport, chain in self._chains.items() if not transport.is_closing()}
        self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check) if self._chains else None
        self.reload()

    def reload(self) -> None:
        """Load the file again if it has changed, and abort the connections that it revokes. Errors are logged."""
        if self._record is not None:
            self._record.save()
        if self._path is None or (found := stamp(self._path)) == self._stamp:
            return
        try:
            listed = _read(self._path)
        except ValueError as error:
            if str(error) != self._problem:
                self._problem = str(error)
                logger.warning("%s; still using the previous list", error)
            return
        self._stamp, self._problem = found, ""
        self._accept(listed)
        self._reloaded()
        ended = [one for one, chain in self._chains.items() if self._refusal(chain) and not one.is_closing()]
        logger.info("reloaded the revocation list %s, which closes %d connections", self._path, len(ended))
        for transport in ended:
            transport.abort()

    def _accept(self, listed: set[_Serial]) -> None:
        self._revoked = self._revoked | listed if self._record is None else self._record.add(listed)
        # Only small numbers are compared with their issuer, which a damaged line of the record lacks.
        self.unlisted = frozenset(
            number
            for number, issuer in self._revoked - listed
            if issuer is None or (issuer and number < _MIN_RANDOM_SERIAL)
        )
        if self.unlisted and self._record is not None:
            serials = [f"{number:x}" for number in sorted(self.unlisted)]
            logger.warning(
                "%s lacks %d of the revocations that this member has seen, which stay in force: serial %s. If the list "
                "is outdated, supply the current one; with `raftctl cluster`, run `raftctl cluster sync` and copy the "
                "folders again. To undo a mistaken revocation, stop the member, delete the line of that serial from "
                "%s, and start it again",
                self._path or "the configuration has no revocation list, and so",
                len(serials),
                ", ".join(serials[:_LOGGED_SERIALS]) + (", …" if serials[_LOGGED_SERIALS:] else ""),
                self._record.path,
            )


class _Record:
    """All entries that have ever been seen, and their file."""

    def __init__(self, path: Path) -> None:
        """Read the file, if it exists. Raise ValueError if that fails, because revoked certificates would work."""
        self.path = path
        self._entries: set[_Serial] = set()
        self._unsaved = self._has_warned = False
        try:
            lines = decode(path.read_bytes(), str(path), any_bytes=True).splitlines()
        except FileNotFoundError:
            lines = []
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise ValueError(f"cannot read the revoked certificates in {path}: {reason}: correct that") from error
        for number, line in enumerate(lines, 1):
            if not line.strip():
                continue
            serial, _, issuer = line.strip().partition(" ")
            try:
                # Keep the number even if the rest of its line is damaged.
                self._entries.add(_Serial(int(serial, 16), None))
                self._entries.add(_Serial(int(serial, 16), str(json.loads(issuer))))
            except ValueError:
                logger.error(
                    "line %d of %s is damaged, and may have revoked a certificate: supply a current list", number, path
                )

    def add(self, entries: set[_Serial]) -> set[_Serial]:
        """Add and save entries, and return all."""
        self._unsaved |= not entries <= self._entries
        self._entries |= entries
        self.save()
        return self._entries

    def save(self) -> None:
        """Write new entries durably. That is rare enough to block. After an error, the next call tries again."""
        if not self._unsaved:
            return
        named = {one for one in self._entries if one.issuer is not None}
        unnamed = {one.number for one in self._entries} - {one.number for one in named}
        pairs = [*((one.number, one.issuer) for one in named), *((number, "") for number in unnamed)]
        try:
            self.path.parent.mkdir(0o700, exist_ok=True)
            sync_name(self.path.parent)
            with replacing(self.path) as file:
                file.writelines(sorted(f"{number:x} {json.dumps(issuer)}\n".encode() for number, issuer in pairs))
        except OSError as error:
            if not self._has_warned:
                logger.warning("cannot record revoked certificates in %s, and will try again: %s", self.path, error)
            self._has_warned = True
        else:
            self._unsaved = self._has_warned = False


def _read(path: Path) -> set[_Serial]:
    """Return the entries of all lists in a file, each with and without its issuer."""
    try:
        data = pem.contents(path, pem.MAX_LIST_BYTES)
        is_pem = b"-----BEGIN X509 CRL-----" in data
        lists = [block.der for block in pem.parse(data, str(path), "revocation list").blocks] if is_pem else [data]
        listed: set[_Serial] = set()
        for entries in map(x509.load_der_x509_crl, lists):
            name = entries.issuer.rfc4514_string()
            listed |= {_Serial(one.serial_number, issuer) for one in entries for issuer in (name, None)}
        return listed
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise ValueError(f"cannot read the certificate revocation list {path}: {reason}") from error
    except InputError:
        raise
    except (ValueError, TypeError, KeyError, x509.InvalidVersion) as error:
        remedy = "check that it is the right file. If it is text in another encoding, save it as UTF-8"
        raise ValueError(f"{path} is not a certificate revocation list in PEM or DER format: {remedy}") from error


def _chain(connection: ssl.SSLObject) -> list[_Serial]:
    """Return the serial numbers of the other side's certificate, and of the CAs that vouch for it."""
    leaf, *authorities = map(_serial, connection.get_verified_chain())
    leaf = leaf or _Serial(int(str((connection.getpeercert() or {})["serialNumber"]), 16), None)
    return [leaf, *filter(None, authorities)]


def _serial(der: bytes) -> _Serial | None:
    """Return the serial number of a certificate; None if it is ambiguous, or only OpenSSL can parse it."""
    try:
        # Older CAs of kubeadm have the serial number 0, of which the library warns.
        with warnings.catch_warnings(action="ignore"):
            certificate = x509.load_der_x509_certificate(der)
            number, issuer, subject = certificate.serial_number, certificate.issuer, certificate.subject
    except ValueError, x509.InvalidVersion:
        return None
    if number >= _MIN_RANDOM_SERIAL:
        return _Serial(number, None)
    # The number of a root does not come from its counter, so a certificate that it has issued may have the same.
    return None if issuer == subject else _Serial(number, issuer.rfc4514_string())
