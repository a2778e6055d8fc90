"""Values that the API server has encrypted (--encryption-provider-config; "Encrypting Confidential Data at Rest").

A value is `k8s:enc:PROVIDER:VERSION:NAME:`, a random nonce, and the ciphertext. aesgcm and KMS also authenticate the
key under which the value is stored. No message of this module contains a secret, or any text of the configuration that
could be one.
"""

import base64
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError
lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM
lazy from cryptography.hazmat.primitives.padding import PKCS7
lazy from google.protobuf import empty_pb2, unknown_fields
lazy from nacl.exceptions import CryptoError
lazy from nacl.secret import SecretBox

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.golang import quote
lazy from raftkv.system import yaml_reader
lazy from raftkv.system.text import InputError

ENCRYPTED = b"k8s:enc:"
"""First bytes of an encrypted value."""
_OBJECT_STARTS = (b"k8s\0", b"\0k8s", b"\xd9\xd9\xf7", b"{")
"""First bytes of a Kubernetes object: as protobuf, compressed, as CBOR and as JSON."""
_HEADER = re.compile(rb"k8s:enc:([^:]{1,32}):([^:]{1,32}):([^:]{0,256}):")
_NONCE_BYTES = {"aescbc": 16, "aesgcm": 12, "secretbox": 24}
_SECRET_BYTES = {"aescbc": (16, 24, 32), "aesgcm": (16, 24, 32), "secretbox": (32,)}
_AES_BLOCK_BITS = 128


def may_be_object(plain: bytes) -> bool:
    """Return whether a value that is not encrypted begins as a Kubernetes object does."""
    return plain.lstrip().startswith(_OBJECT_STARTS)


def label(value: bytes) -> str:
    """Return the provider, its version and the name of the key with which a value is encrypted; empty if it is not.

    For KMS, the name is that of the plugin, and the `key_id` follows.

    >>> label(b"k8s:enc:aescbc:v1:key1:..."), label(b"k8s:enc:"), label(b"{}")
    ('aescbc v1 key1', 'an unknown provider', '')
    """
    if not value.startswith(ENCRYPTED):
        return ""
    header = _HEADER.match(value)
    return quote(b" ".join((*header.groups(), key_id(value))).rstrip())[1:-1] if header else "an unknown provider"


def key_id(value: bytes) -> bytes:
    """Return the ID of the plugin's key, which is field 2 of a value of KMS v2. Empty for any other value."""
    if not value.startswith(ENCRYPTED + b"kms:v2:"):
        return b""
    try:
        found: Any = unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(value.split(b":", 5)[-1]))
    except DecodeError:
        return b""
    return next((one.data for one in found if one.field_number == 2 and isinstance(one.data, bytes)), b"")


def is_bound(value: bytes) -> bool:
    """Return whether a value can be decrypted only under the key at which it was stored."""
    return value.startswith((ENCRYPTED + b"aesgcm:", ENCRYPTED + b"kms:"))


@dataclass(frozen=True, slots=True)
class Provider:
    """One way to store values: identity, a KMS plugin, or a cipher with one of its keys."""

    kind: str
    prefix: bytes = b""
    """First bytes of its values."""
    secret: bytes = field(default=b"", repr=False)

    def has_written(self, value: bytes) -> bool:
        """Return whether a stored value names this provider."""
        return value.startswith(self.prefix) if self.prefix else not value.startswith(ENCRYPTED)

    def encrypt(self, key: bytes, plain: bytes) -> bytes:
        """Return the value to store under `key`. The provider must not be KMS."""
        if self.kind == "identity":
            return plain
        nonce = os.urandom(_NONCE_BYTES[self.kind])
        return self.prefix + nonce + _CIPHERS[self.kind](self.secret, nonce, key, plain, encrypt=True)

    def decrypt(self, key: bytes, value: bytes) -> bytes | None:
        """Return the object in an encrypted value, or None if this provider cannot decrypt it."""
        if not self.secret or not self.has_written(value):
            return None
        body, size = value.removeprefix(self.prefix), _NONCE_BYTES[self.kind]
        try:
            plain = _CIPHERS[self.kind](self.secret, body[:size], key, body[size:], encrypt=False)
        except ValueError:
            return None
        # aescbc has no authentication, so a wrong secret sometimes gives valid padding.
        return plain if may_be_object(plain) else None


@dataclass(frozen=True, slots=True)
class Keyring:
    """The providers of an EncryptionConfiguration. The default has none, and leaves all values as they are."""

    path: str = ""
    resources: dict[str, list[Provider]] = field(default_factory=dict)
    """The providers by resource, such as `secrets`, `widgets.example.com` or `*.apps`. The first one writes."""

    def providers(self, resource: str, group: str) -> list[Provider]:
        """Return the providers of a resource, as the API server chooses them; none if the file does not mention it."""
        names = (f"{resource}.{group}".removesuffix("."), f"*.{group}", "*.*")
        return next((self.resources[name] for name in names if name in self.resources), [])

    def decrypt(self, key: bytes, value: bytes) -> bytes:
        """Return the plain text of a value. Return the value itself if it is not encrypted, or if no key fits.

        Raises:
            Failure: it needs secretbox, and PyNaCl is not installed.
        """
        return next((plain for _, plain in self._attempts(key, value)), value)

    def move(self, old_key: bytes, new_key: bytes, value: bytes) -> bytes:
        """Return a value that is bound to `new_key` instead of `old_key`, or the same value if no key fits."""
        return next((provider.encrypt(new_key, plain) for provider, plain in self._attempts(old_key, value)), value)

    def _attempts(self, key: bytes, value: bytes) -> Iterator[tuple[Provider, bytes]]:
        for providers in self.resources.values() if value.startswith(ENCRYPTED) else ():
            for provider in providers:
                if (plain := provider.decrypt(key, value)) is not None:
                    yield provider, plain


def read_keyring(path: Path) -> Keyring:
    """Read the file that the API server has as --encryption-provider-config.

    Raises:
        Failure: the file is invalid. The error has no cause, because a traceback would quote the file.
    """
    source = f"--encryption-config {path}"
    resources: dict[str, list[Provider]] = {}
    try:
        # Without types, a key that is named 1 keeps that name.
        match yaml_reader.parse(yaml_reader.read_file(path, source), source).plain(typed=False):
            case {"kind": "EncryptionConfiguration" | "EncryptionConfig", "resources": list(entries)}:
                found = [_entry(entry, f"resources[{number}]") for number, entry in enumerate(entries)]
                if sum(len(names) * len(providers) for names, providers in found) > yaml_reader.MAX_VALUES:
                    raise ValueError(f"it has more than {yaml_reader.MAX_VALUES:,} pairs of a resource and a key")
                for names, providers in found:
                    for name in names:
                        resources.setdefault(name if name == "*." else name.removesuffix("."), []).extend(providers)
                return Keyring(str(path), resources)
        problem = "it is not an EncryptionConfiguration"
    except InputError as error:
        raise Failure(str(error), BAD_ARGUMENTS) from None
    except OSError as error:
        problem = str(error.strerror).lower()
    except ValueError as error:
        problem = str(error)
    remedy = "give the file that the API server has as --encryption-provider-config"
    raise Failure(f"{source}: {problem}: {remedy}", BAD_ARGUMENTS)


def _entry(entry: Any, where: str) -> tuple[list[str], list[Provider]]:
    match entry:
        case {"resources": [_, *_] as names, "providers": [_, *_] as listed}:
            places = (f"{where}.providers[{number}]" for number in range(len(listed)))
            return list(map(str, names)), [*found for found in map(_providers, listed, places, strict=True)]
    raise ValueError(f"{where} needs resources and providers")


def _providers(entry: Any, where: str) -> list[Provider]:
    match list(entry.items()) if isinstance(entry, dict) else None:
        case [("identity", _)]:
            return [Provider("identity")]
        case [("kms", {"name": str(name), **others})]:
            return [Provider("kms", ENCRYPTED + f"kms:{others.get('apiVersion', 'v1')}:{name}:".encode())]
        case [(kind, {"keys": [_, *_] as keys})] if kind in _CIPHERS:
            return [_cipher(kind, key, f"{where}.{kind}.keys[{number}]") for number, key in enumerate(keys)]
    raise ValueError(f"{where} is neither identity, kms with a name, nor aescbc, aesgcm or secretbox with keys")


def _cipher(kind: str, key: Any, where: str) -> Provider:
    try:
        # Like Go, ignore line breaks.
        secret = base64.b64decode(re.sub("[\r\n]", "", key["secret"]), validate=True)
        if len(secret) in _SECRET_BYTES[kind]:
            return Provider(kind, ENCRYPTED + f"{kind}:v1:".encode() + key["name"].encode() + b":", secret)
    except ValueError, TypeError, KeyError, AttributeError:
        pass
    sizes = " or ".join(map(str, _SECRET_BYTES[kind]))
    raise ValueError(f"{where} needs a name, and a secret of {sizes} bytes in base64")


def _aescbc(secret: bytes, nonce: bytes, key: bytes, data: bytes, *, encrypt: bool) -> bytes:
    cipher, padding = Cipher(algorithms.AES(secret), modes.CBC(nonce)), PKCS7(_AES_BLOCK_BITS)
    for step in (padding.padder(), cipher.encryptor()) if encrypt else (cipher.decryptor(), padding.unpadder()):
        data = step.update(data) + step.finalize()
    return data


def _aesgcm(secret: bytes, nonce: bytes, key: bytes, data: bytes, *, encrypt: bool) -> bytes:
    try:
        return (AESGCM(secret).encrypt if encrypt else AESGCM(secret).decrypt)(nonce, data, key)
    except InvalidTag:
        raise ValueError("wrong secret") from None


def _secretbox(secret: bytes, nonce: bytes, key: bytes, data: bytes, *, encrypt: bool) -> bytes:
    try:
        box = SecretBox(secret)
    except ModuleNotFoundError:
        raise Failure("secretbox needs PyNaCl: run `pip install '.[secretbox]'` in a clone of raftkv") from None
    try:
        return box.encrypt(data, nonce).ciphertext if encrypt else box.decrypt(data, nonce)
    except CryptoError:
        raise ValueError("wrong secret") from None


_CIPHERS = {"aescbc": _aescbc, "aesgcm": _aesgcm, "secretbox": _secretbox}
"""The functions that encrypt and decrypt. They raise ValueError if the data does not fit the secret."""
