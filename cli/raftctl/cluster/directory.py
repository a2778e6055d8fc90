"""The operator's directory: the CAs, the inventory, and a folder for each member and user.

Commands change the inventory, and `Directory.write` then brings all folders in line with it. Each file is replaced
atomically, and the inventory first, so the next command completes an interrupted one.
"""

import contextlib
import datetime
import os
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from raftctl.cluster.authority import Authority
from raftctl.cluster.inventory import MEMBER_PREFIX, ROOT, Inventory
from raftctl.cluster.members import CONFIG, REVOKED, configuration
from raftctl.failure import BAD_ARGUMENTS, Failure, warn
from raftkv.client import ClientTls
from raftkv.client.internal import CA, CERTIFICATE, ENDPOINTS, KEY
from raftkv.server.config import generated
from raftkv.system import files, quoting
from raftkv.system.pem import read as read_pem
from raftkv.system.text import InputError, decode, read_bytes
from raftkv.transport.http.certificates import Key, general_name, in_days, key_pem, new_key, pem

DEFAULT_PATH = Path("raftkv-cluster")
PORTS = ("client", "peer")
"""Each port has its own CA, because every certificate that the peer port trusts has full access."""
MAX_FILE_BYTES = 16 << 20
"""Maximum size of the inventory, which is about 300,000 certificates, or of a generated configuration file."""
_INVENTORY = "ca/inventory.json"
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
"""Hosts under which clients reach a member through a forwarded port."""
_VISIT = datetime.timedelta(hours=1)
"""Lifetime of the certificate with which a command asks the members. Their clocks may be ahead by almost as much."""


class _Identity(NamedTuple):
    """A key with its certificate. A user has one, and a member one for each port."""

    owner: str
    folder: Path
    port: str
    common_name: str
    hosts: tuple[str, ...]


class Directory:
    """A cluster's directory. Its methods raise OSError, and Failure for a damaged file."""

    def __init__(self, path: Path, inventory: Inventory) -> None:
        self.path = path
        self.inventory = inventory
        self._renewing = False

    def folder(self, name: str) -> Path:
        """Return the folder of a member or user."""
        return self.path / ("members" if name in self.inventory.members else "users") / name

    def command(self, words: str) -> str:
        """Return the command line of `raftctl cluster` that applies `words` to this directory."""
        return f"raftctl cluster {words}" + f" {quoting.command('--dir', self.path)}" * (self.path != DEFAULT_PATH)

    def expiry(self, name: str) -> str:
        """Return the day on which a user's certificate expires."""
        return f"{_certificate(self.folder(name) / CERTIFICATE).not_valid_after_utc:%Y-%m-%d}"

    def certificate(self, name: str, port: str) -> x509.Certificate | None:
        """Return the certificate in a member's folder, if it has one."""
        path = self.folder(name) / port / CERTIFICATE
        return _certificate(path) if path.exists() else None

    def is_revoked(self, name: str) -> bool:
        """Return whether the certificate in a member's folder is revoked."""
        certificate = self.certificate(name, "peer")
        return certificate is not None and self.inventory.is_revoked(certificate.serial_number)

    def authority(self, port: str, generation: int) -> x509.Certificate | None:
        """Return the certificate of a CA, if the directory has it. That includes retired CAs."""
        path = self._authority_file(port, generation)
        return _certificate(path) if path.exists() else None

    def add_authorities(self) -> None:
        """Create and trust the next generation of CAs."""
        generation = max(self.inventory.trusted, default=0) + 1
        for port in PORTS:
            path = self._authority_file(port, generation)
            if not path.exists():
                made = Authority.create(f"raftkv {self.inventory.token[:8]} {port} CA {generation}")
                _write(path, pem(made.certificate) + key_pem(made.key))
        self.inventory.trusted.append(generation)

    def check_can_certify_members(self) -> None:
        """Raise Failure if the key of the CA that issues the members' certificates is lost."""
        if not self._has_key(self.inventory.signing):
            raise Failure(f"the key of the current CA is lost: first run `{self.command('rotate-ca switch')}`")

    def check_unedited(self, name: str) -> None:
        """Raise Failure if a member's configuration file has been edited. `write` does not update such a file."""
        path = self.folder(name) / CONFIG
        if path.exists() and not _is_intact(path):
            remedy = f"Then delete the edited file, and run `{self.command('sync')}`"
            raise Failure(f"{generated.edit_warning(str(path))}. {remedy}")

    @contextlib.contextmanager
    def visitors(self) -> Iterator[list[ClientTls]]:
        """Yield credentials of root from each CA that can issue some, beginning with the current one.

        The credentials in root's folder would not do: if this directory is old, they may be revoked or expired.
        """
        inventory = self.inventory
        with tempfile.TemporaryDirectory(prefix=".visit-", dir=self.path / "ca") as name:
            folder, key, found = Path(name), new_key(), []
            (folder / CA).write_bytes(self._bundle("client"))
            (folder / KEY).write_bytes(key_pem(key))
            for generation in sorted(self._with_keys(), key=lambda one: one != inventory.signing):
                signer, file = self._authority("client", generation), folder / f"{generation}.crt"
                if signer.certificate.not_valid_after_utc > in_days(0):
                    file.write_bytes(pem(signer.issue(ROOT, key, lifetime=_VISIT)))
                    found.append(ClientTls(ca=folder / CA, certificate=file, key=folder / KEY))
            yield found or [ClientTls(ca=folder / CA)]

    def renew(self) -> None:
        """Make `write` issue the valid certificates again."""
        self._renewing = True

    def write(self) -> list[str]:
        """Save the inventory, update all folders, and return the names whose earlier keys were lost or revoked."""
        inventory = self.inventory
        # After the loss of its key, the old CA still vouches for the members, but new users need the new one.
        generation = inventory.signing if self._has_key(inventory.signing) else inventory.trusted[-1]
        signers = {port: self._authority(port, generation) for port in PORTS}
        certified, rekeyed = set(inventory.issued), []
        contents = self._public_files()
        for identity in self._identities():
            if generation == inventory.signing or identity.owner in inventory.users:
                contents |= self._certify(identity, signers[identity.port])
            if identity.owner in certified and identity.folder / KEY in contents:
                rekeyed.append(identity.owner)
        # The inventory comes first, so that an interrupted revocation is never forgotten.
        _write(self.path / _INVENTORY, inventory.encode())
        for path, data in contents.items():
            _write(path, data)
        return list(dict.fromkeys(rekeyed))

    def _identities(self) -> Iterator[_Identity]:
        inventory = self.inventory
        for name, address in inventory.members.items():
            # A member may get its new folder before it moves.
            hosts = (address.host, inventory.moving.get(name, address).host, *inventory.shared_hosts)
            yield _Identity(name, self.folder(name) / "client", "client", MEMBER_PREFIX + name, (*hosts, *_LOOPBACK))
            yield _Identity(name, self.folder(name) / "peer", "peer", MEMBER_PREFIX + name, hosts)
        for name in inventory.users:
            yield _Identity(name, self.folder(name), "client", name, ())

    def _bundle(self, port: str) -> bytes:
        return pem(*(_certificate(self._authority_file(port, one)) for one in self.inventory.trusted))

    def _public_files(self) -> dict[Path, bytes]:
        """Return the CA bundles, revocation lists, endpoints and configuration files."""
        inventory = self.inventory
        contents = {}
        for port in PORTS:
            bundle = self._bundle(port)
            lists = pem(*(self._authority(port, one).revocation_list(inventory.revoked) for one in self._with_keys()))
            for identity in self._identities():
                if identity.port == port:
                    contents[identity.folder / CA] = bundle
                    if identity.owner in inventory.members:
                        contents[identity.folder / REVOKED] = lists
        endpoints = ",".join(address.client_url for address in inventory.current.values())
        for name in inventory.users:
            contents[self.folder(name) / ENDPOINTS] = f"{endpoints}\n".encode()
        for name, address in inventory.members.items():
            try:
                self.check_unedited(name)
            except Failure as error:
                warn(f"{error}. Until then, it does not follow the cluster")
                continue
            members, founder = inventory.current | {name: address}, name in inventory.founders
            text = configuration(name, members, inventory.token, inventory.data_dirs[name], founder=founder)
            contents[self.folder(name) / CONFIG] = text.encode()
        return contents

    def _certify(self, identity: _Identity, signer: Authority) -> dict[Path, bytes]:
        """Return the files to write, in order, so that an identity has a valid certificate from `signer`."""
        key_file, certificate_file = identity.folder / KEY, identity.folder / CERTIFICATE
        contents = {}
        key = _key(key_file) if key_file.exists() else None
        old = _certificate(certificate_file) if certificate_file.exists() else None
        if key and old and old.public_key() == key.public_key() and not self.inventory.is_revoked(old.serial_number):
            # A restored backup may have expired certificates, which a copy would put in the place of valid ones.
            expired = old.not_valid_after_utc <= in_days(0) < signer.certificate.not_valid_after_utc
            fits = old.issuer == signer.certificate.subject and _covers(old, identity.hosts)
            if fits and not expired and not self._renewing:
                return {}
        else:
            # A key without a good certificate may be a stolen one. It is kept, but never certified again.
            if key:
                contents[self._retired(f"{identity.owner}-{identity.port}.key")] = key_pem(key)
            key = new_key()
            contents[key_file] = key_pem(key)
        if (expiry := signer.certificate.not_valid_after_utc) <= in_days(0):
            raise Failure(f"the CA expired on {expiry:%Y-%m-%d}: replace it with `{self.command('rotate-ca start')}`")
        series = self.inventory.series(identity.common_name)
        certificate = signer.issue(identity.common_name, key, identity.hosts, series=series)
        self.inventory.issued.setdefault(identity.owner, []).append(certificate.serial_number)
        return contents | {certificate_file: pem(certificate)}

    def revoke(self, name: str, *, replace: bool) -> list[str]:
        """Revoke all certificates of a member or user. Give it new keys, or move its folder to `retired`.

        Return the result of `write`.
        """
        self.inventory.revoke(name)
        if replace:
            return self.write()
        return self.retire([name])

    def retire(self, names: list[str]) -> list[str]:
        """Drop members or users, move their folders to `retired`, and return the result of `write`."""
        folders = {name: self.folder(name) for name in names}
        for name in names:
            self.inventory.remove(name)
        rekeyed = self.write()
        for name, folder in folders.items():
            if folder.exists():
                retired = self._retired(name)
                _make_private(retired.parent)
                shutil.move(folder, retired)
        return rekeyed

    def _retired(self, name: str) -> Path:
        """Return an unused path for a key or a folder that is no longer valid."""
        number = 1
        while (path := self.path / "retired" / f"{number}-{name}").exists():
            number += 1
        return path

    def _authority_file(self, port: str, generation: int) -> Path:
        return _authority_file(self.path, port, generation)

    def _authority(self, port: str, generation: int) -> Authority:
        path = self._authority_file(port, generation)
        return Authority(_certificate(path), _key(path))

    def _has_key(self, generation: int) -> bool:
        return generation not in self.inventory.lost

    def _with_keys(self) -> list[int]:
        return list(filter(self._has_key, self.inventory.trusted))


def create(
    path: Path, inventory: Inventory, lost: Mapping[tuple[str, int], x509.Certificate] | None = None
) -> Directory:
    """Write a new directory with new CAs. `lost` has CAs without keys that stay trusted, by port and generation.

    Raises:
        Failure: `path` is not empty, or cannot be written.
    """
    with _reporting(path):
        if path.exists() and any(path.iterdir()):
            raise Failure(f"{path} is not empty, and keys are never overwritten: choose another --dir", BAD_ARGUMENTS)
        path.mkdir(parents=True, exist_ok=True)
        path.chmod(0o700)
        # Of two concurrent commands, one fails here.
        (path / "ca").mkdir(0o700)
        _write(path / ".gitignore", b"*\n")
        directory = Directory(path, inventory)
        for (port, generation), certificate in (lost or {}).items():
            _write(_authority_file(path, port, generation), pem(certificate))
        directory.add_authorities()
        directory.write()
        return directory


@contextlib.contextmanager
def opened(path: Path) -> Iterator[Directory]:
    """Yield an existing directory, and lock it against other commands.

    Raises:
        Failure: it is not a cluster's directory, it is in use, or a file cannot be read or written.
    """
    with _reporting(path):
        if not (path / _INVENTORY).exists():
            raise Failure(f"{path} has no {_INVENTORY}: set --dir to the directory of `cluster init`", BAD_ARGUMENTS)
        with open(os.open(path / "ca/lock", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as lock:
            try:
                files.lock(lock.fileno())
            except BlockingIOError:
                raise Failure(f"another command is changing {path}: try again when it has ended") from None
            yield Directory(path, _inventory(path / _INVENTORY))


@contextlib.contextmanager
def _reporting(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Failure(f"cannot use {error.filename or path}: {(error.strerror or str(error)).lower()}") from error


@contextlib.contextmanager
def _reading(path: Path) -> Iterator[None]:
    try:
        yield
    except InputError as error:
        raise Failure(f"{error}, or restore it from a copy") from error
    except (TypeError, ValueError) as error:
        raise Failure(f"{path} is damaged: restore it from a copy") from error


def _text(path: Path) -> str:
    with path.open("rb") as file:
        return decode(read_bytes(file, str(path), MAX_FILE_BYTES), str(path))


def _inventory(path: Path) -> Inventory:
    with _reading(path):
        text = _text(path)
    try:
        return Inventory.decode(text)
    except ValueError as error:
        raise Failure(f"{path} is damaged ({error}): restore it from a copy") from error


def _is_intact(configuration_file: Path) -> bool:
    try:
        return generated.is_intact(_text(configuration_file))
    except InputError:
        return False


def _certificate(path: Path) -> x509.Certificate:
    with _reading(path):
        return x509.load_der_x509_certificate(read_pem(path, "certificate").blocks[0].der)


def _covers(certificate: x509.Certificate, hosts: Iterable[str]) -> bool:
    """Return whether a certificate names all of these hosts."""
    names = (one.value for one in certificate.extensions if isinstance(one.value, x509.SubjectAlternativeName))
    return {*map(general_name, hosts)} <= {*next(names, ())}


def _authority_file(directory: Path, port: str, generation: int) -> Path:
    return directory / "ca" / f"{port}-{generation}.pem"


def _key(path: Path) -> Key:
    with _reading(path):
        key = load_pem_private_key(read_pem(path, "private key").text, None)
    if not isinstance(key, EllipticCurvePrivateKey):
        raise Failure(f"{path} has a key that raftctl did not create: move it away")
    return key


def _make_private(folder: Path) -> None:
    if not folder.exists():
        _make_private(folder.parent)
        folder.mkdir(0o700)
        files.sync_name(folder)


def _write(path: Path, data: bytes) -> None:
    """Create a private file, or replace one. That keeps its owner and mode, because a member may be reading it."""
    if path.exists() and path.stat().st_size == len(data) and path.read_bytes() == data:
        return
    _make_private(path.parent)
    with files.replacing(path, keep_access=True) as file:
        file.write(data)
