"""The operator's directory: the CAs, the inventory, and a folder for each member and user.

Commands change the inventory, and `Directory.write` then brings all folders in line with it. Each file is replaced
atomically, and the inventory first, so the next command completes an interrupted one.
"""

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple, TypeVar

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from raftctl.cluster.authority import Authority
from raftctl.cluster.inventory import Inventory
from raftctl.cluster.members import CONFIG, REVOKED, configuration
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftkv.client._core.credentials import CA, CERTIFICATE, ENDPOINTS, KEY
from raftkv.system import files
from raftkv.system.platforms import UnsupportedSystem
from raftkv.transport.http.certificates import Key, key_pem, new_key, pem

T = TypeVar("T")

_PORTS = ("client", "peer")
"""Each port has its own CA, because every certificate that the peer port trusts has full access."""
_INVENTORY = "ca/inventory.json"
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
"""Hosts under which clients reach a member through a forwarded port."""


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

    def folder(self, name: str) -> Path:
        """Return the folder of a member or user."""
        return self.path / ("members" if name in self.inventory.members else "users") / name

    def expiry(self, name: str) -> str:
        """Return the day on which a user's certificate expires."""
        return f"{_certificate(self.folder(name) / CERTIFICATE).not_valid_after_utc:%Y-%m-%d}"

    def add_authorities(self) -> None:
        """Create and trust the next generation of CAs."""
        generation = max(self.inventory.trusted, default=0) + 1
        for port in _PORTS:
            path = self._authority_file(port, generation)
            if not path.exists():
                made = Authority.create(f"raftkv {self.inventory.token[:8]} {port} CA {generation}")
                _write(path, pem(made.certificate) + key_pem(made.key))
        self.inventory.trusted.append(generation)

    def write(self, *, renew: bool = False) -> None:
        """Save the inventory, and update all folders. With `renew`, also issue the valid certificates again."""
        inventory = self.inventory
        signers = {port: self._authority(port, inventory.signing) for port in _PORTS}
        contents = self._public_files()
        for identity in self._identities():
            contents |= self._certify(identity, signers[identity.port], renew=renew)
        # A certificate that is not on record could never be revoked.
        _write(self.path / _INVENTORY, inventory.encode())
        for path, data in contents.items():
            _write(path, data)

    def _identities(self) -> Iterator[_Identity]:
        for name, address in self.inventory.members.items():
            # No user that `cluster grant` creates has a colon, so a member has no permissions on the client port.
            common_name, hosts = f"member:{name}", (address.host, *self.inventory.shared_hosts)
            yield _Identity(name, self.folder(name) / "client", "client", common_name, (*hosts, *_LOOPBACK))
            yield _Identity(name, self.folder(name) / "peer", "peer", common_name, hosts)
        for name in self.inventory.users:
            yield _Identity(name, self.folder(name), "client", name, ())

    def _public_files(self) -> dict[Path, bytes]:
        """Return the CA bundles, revocation lists and endpoints, and any missing configuration files."""
        inventory = self.inventory
        trusted = {port: [self._authority(port, generation) for generation in inventory.trusted] for port in _PORTS}
        contents = {}
        for identity in self._identities():
            authorities = trusted[identity.port]
            contents[identity.folder / CA] = pem(*(one.certificate for one in authorities))
            if identity.owner in inventory.members:
                lists = (one.revocation_list(inventory.revoked) for one in authorities)
                contents[identity.folder / REVOKED] = pem(*lists)
        endpoints = ",".join(address.client_url for address in inventory.members.values())
        for name in inventory.users:
            contents[self.folder(name) / ENDPOINTS] = f"{endpoints}\n".encode()
        for name in inventory.members:
            if not (path := self.folder(name) / CONFIG).exists():
                text = configuration(name, inventory.members, inventory.token, founder=name in inventory.founders)
                contents[path] = text.encode()
        return contents

    def _certify(self, identity: _Identity, signer: Authority, *, renew: bool) -> dict[Path, bytes]:
        """Return the files to write, in order, so that an identity has a valid certificate from `signer`."""
        key_file, certificate_file = identity.folder / KEY, identity.folder / CERTIFICATE
        contents = {}
        key = _key(key_file) if key_file.exists() else None
        old = _certificate(certificate_file) if certificate_file.exists() else None
        if key and old and old.public_key() == key.public_key() and old.serial_number not in self.inventory.revoked:
            if old.issuer == signer.certificate.subject and not renew:
                return {}
        else:
            # A key without a good certificate may be a stolen one. It is kept, but never certified again.
            if key:
                contents[self._retired(f"{identity.owner}-{identity.port}.key")] = key_pem(key)
            key = new_key()
            contents[key_file] = key_pem(key)
        certificate = signer.issue(identity.common_name, key, identity.hosts)
        self.inventory.issued.setdefault(identity.owner, []).append(certificate.serial_number)
        return contents | {certificate_file: pem(certificate)}

    def revoke(self, name: str, *, replace: bool) -> None:
        """Revoke all certificates of a member or user. Give it new keys, or move its folder to `retired`."""
        folder = self.folder(name)
        self.inventory.revoked += self.inventory.issued.pop(name, [])
        if not replace:
            self.inventory.remove(name)
        self.write()
        if not replace and folder.exists():
            retired = self._retired(name)
            _make_private(retired.parent)
            shutil.move(folder, retired)

    def _retired(self, name: str) -> Path:
        """Return an unused path for a key or a folder that is no longer valid."""
        number = 1
        while (path := self.path / "retired" / f"{number}-{name}").exists():
            number += 1
        return path

    def _authority_file(self, port: str, generation: int) -> Path:
        return self.path / "ca" / f"{port}-{generation}.pem"

    def _authority(self, port: str, generation: int) -> Authority:
        path = self._authority_file(port, generation)
        return Authority(_certificate(path), _key(path))


def create(path: Path, inventory: Inventory) -> Directory:
    """Write the directory of a new cluster.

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
        directory.add_authorities()
        directory.write()
        return directory


@contextlib.contextmanager
def opened(path: Path) -> Iterator[Directory]:
    """Yield an existing directory, and lock it against other commands. Windows has no such lock.

    Raises:
        Failure: it is not a cluster's directory, it is in use, or a file cannot be read or written.
    """
    with _reporting(path):
        if not (path / _INVENTORY).exists():
            raise Failure(f"{path} has no {_INVENTORY}: set --dir to the directory of `cluster init`", BAD_ARGUMENTS)
        with open(os.open(path / "ca/lock", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as lock:
            try:
                with contextlib.suppress(UnsupportedSystem):
                    files.lock(lock.fileno())
            except BlockingIOError:
                raise Failure(f"another command is changing {path}: try again when it has ended") from None
            yield Directory(path, _read(path / _INVENTORY, Inventory.decode))


@contextlib.contextmanager
def _reporting(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Failure(f"cannot use {error.filename or path}: {(error.strerror or str(error)).lower()}") from error


def _read(path: Path, decode: Callable[[bytes], T]) -> T:
    try:
        return decode(path.read_bytes())
    except (TypeError, ValueError) as error:
        raise Failure(f"{path} is damaged: restore it from a copy") from error


def _certificate(path: Path) -> x509.Certificate:
    return _read(path, x509.load_pem_x509_certificate)


def _key(path: Path) -> Key:
    key = _read(path, lambda data: load_pem_private_key(data, None))
    if not isinstance(key, Key):
        raise Failure(f"{path} has a key that raftctl did not create: move it away")
    return key


def _make_private(folder: Path) -> None:
    if not folder.exists():
        _make_private(folder.parent)
        folder.mkdir(0o700)
        files.sync_name(folder)


def _write(path: Path, data: bytes) -> None:
    """Create a private file, or replace one. That keeps its owner and mode, because a member may be reading it."""
    if path.exists() and path.read_bytes() == data:
        return
    _make_private(path.parent)
    with files.replacing(path, keep_access=True) as file:
        file.write(data)
