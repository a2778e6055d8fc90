"""Blocks: compressed, optionally encrypted, and checked. An object of an archive is a concatenation of blocks.

A block has this layout, with integers in little-endian order:

    magic "RKVA" | version u8 | kind u8 | length of the payload u32 | CRC-32C u32 | payload

The CRC covers the fields before it and the payload, so blocks can be checked and merged without a key. The payload is
one zstd frame with its size and a checksum. For encryption, that frame is cut into chunks. Each chunk becomes a
complete age file, preceded by its length (u32).

The last block of an object is its trailer, whose payload is the CRC-32C of the object's name and of all earlier blocks.
It shows without a key that the object is whole, and that it has not taken the place of another.

Encryption keeps the contents secret, but does not prove who wrote them: anyone with the public key can encode a block.
Refusing unencrypted blocks would therefore stop no attacker. A `BlockDecoder` accepts them even if it has identities,
so an archive stays readable after encryption is turned on.
"""

import os
import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

lazy import pyrage

from raftkv.backup.archive.errors import ArchiveError, Damaged, missing_extra
from raftkv.backup.archive.limits import is_manifest, max_decompressed_bytes, max_stored_bytes
from raftkv.protocol.checksum import crc32c
from raftkv.protocol.compression import compress, decompress
from raftkv.system.text import InputError, decode, read_bytes

MAX_IDENTITY_BYTES = 1 << 20
"""Maximum size of a file of private keys, which is about 5,000 of them."""
_MAGIC = b"RKVA"
_VERSION = 1
_PLAIN, _ENCRYPTED, _TRAILER = range(3)
_FIELDS = struct.Struct("<4sBBI")
_U32 = struct.Struct("<I")
_CHUNK_BYTES = 1 << 20
"""Maximum bytes encrypted at once. pyrage holds the interpreter lock meanwhile, which stalls the event loop."""
_SECRET_KEY = "AGE-SECRET-KEY-"


class BlockEncoder:
    """Encodes blocks. If there are recipients (age public keys), the private key of any of them decrypts a block.

    Raises:
        ArchiveError: a recipient is invalid, or the extra `age` is not installed.
    """

    def __init__(self, recipients: Sequence[str] = ()) -> None:
        self._recipients = [_recipient(one) for one in recipients]
        self.recipients = sorted({str(one) for one in self._recipients})
        """The public keys in their canonical form and order."""
        self.fingerprint = crc32c(",".join(self.recipients).encode())
        """A checksum of `recipients`; 0 without any."""

    def encode_object(self, name: str, contents: Iterable[bytes]) -> bytes:
        """Return the object `name`, with one block for each item of `contents`.

        Raises:
            ArchiveError: readers would refuse the object for its size.
        """
        blocks, largest = [], 0
        for plain in contents:
            largest = max(largest, len(plain))
            blocks.append(self.encode(plain))
        data = with_trailer(name, b"".join(blocks))
        if largest > max_decompressed_bytes(name) or len(data) > max_stored_bytes(name):
            raise ArchiveError(f"{name} is not written, because it would exceed the size limits of an archive")
        return data

    def encode(self, plain: bytes) -> bytes:
        """Return one block that contains `plain`."""
        payload = compress(plain)
        if self._recipients:
            starts = range(0, len(payload), _CHUNK_BYTES)
            chunks = (pyrage.encrypt(payload[start : start + _CHUNK_BYTES], self._recipients) for start in starts)
            payload = b"".join(_U32.pack(len(chunk)) + chunk for chunk in chunks)
        return _block(_ENCRYPTED if self._recipients else _PLAIN, payload)


class BlockDecoder:
    """Decodes blocks, using identities (age private keys) for the encrypted ones.

    Raises:
        ArchiveError: an identity is invalid, or the extra `age` is not installed.
    """

    def __init__(self, identities: Sequence[str] = ()) -> None:
        self._identities = [_identity(one) for one in identities]

    def decode(self, name: str, data: bytes) -> Iterator[bytes]:
        """Yield the contents of each block of the object `name`.

        Raises:
            ArchiveError: the object is damaged or foreign, or no identity fits.
        """
        limit, whole = max_decompressed_bytes(name), is_manifest(name)
        for kind, payload in _blocks(name, data):
            if kind == _TRAILER:
                continue
            try:
                frame = b"".join(self._decrypt(name, payload)) if kind == _ENCRYPTED else payload
                plain = decompress(frame, limit)
            except ValueError, struct.error:
                problem = f"a block cannot be decompressed within the limit of {max_decompressed_bytes(name)} bytes"
                raise _damaged(name, problem) from None
            if whole:
                limit -= len(plain)
            yield plain

    def _decrypt(self, name: str, payload: bytes) -> Iterator[bytes]:
        if not self._identities:
            raise ArchiveError(f"{name} is encrypted: pass the file with the private key as --identity")
        end = 0
        while end < len(payload):
            start = end + _U32.size
            end = start + _U32.unpack_from(payload, end)[0]
            try:
                chunk = pyrage.decrypt(payload[start:end], self._identities)
            except (pyrage.DecryptError, OSError) as error:
                if "no matching keys" not in str(error).lower():
                    raise _damaged(name, "a block was altered after it was encrypted") from None
                given = ", ".join(str(one.to_public()) for one in self._identities)
                raise ArchiveError(
                    f"{name} was encrypted for another key than {given}: "
                    "pass the private key of the cluster's --backup-recipient as --identity"
                ) from None
            yield chunk


def with_trailer(name: str, blocks: bytes) -> bytes:
    """Return the object `name` that consists of these encoded blocks."""
    return blocks + _trailer(name, blocks)


def checked_blocks(name: str, data: bytes) -> bytes:
    """Check all checksums of the object `name`, and return its blocks without the trailer. This needs no key.

    Raises:
        Damaged: the object is damaged, truncated, or was written under another name.
        ArchiveError: it has a newer format.
    """
    for _ in _blocks(name, data):
        pass
    blocks = data[: -(_FIELDS.size + 2 * _U32.size)]
    if not data.endswith(_trailer(name, blocks)):
        raise _damaged(name, "it is truncated, or a copy of another object")
    return blocks


def is_encrypted(name: str, data: bytes) -> bool:
    """Return whether the object `name` has an encrypted block. The errors are those of `checked_blocks`."""
    return any(kind == _ENCRYPTED for kind, _ in _blocks(name, data))


def read_identities(path: str | os.PathLike[str]) -> list[str]:
    """Return the private keys in a file as `age-keygen` writes it: one per line, with comments after `#`.

    Raises:
        ArchiveError: the file cannot be read, has no key, or has other lines.
    """
    if _SECRET_KEY in os.fspath(path).upper():
        raise ArchiveError("a private key was given in place of a file name: put the key into a file, and pass that")
    try:
        with open(path, "rb") as file:
            text = decode(read_bytes(file, str(path), MAX_IDENTITY_BYTES), str(path), any_bytes=True)
    except InputError as error:
        raise ArchiveError(str(error)) from None
    except OSError as error:
        raise ArchiveError(f"cannot read the private key in {path} ({error.strerror}): check the path") from None
    keys = [line for line in map(str.strip, text.splitlines()) if line and not line.startswith("#")]
    if not keys or not all(key.startswith(_SECRET_KEY) and key.isascii() for key in keys):
        raise ArchiveError(
            f"{path} is not a file of age private keys ({_SECRET_KEY}1…): pass the file that age-keygen wrote"
        )
    return keys


def _blocks(name: str, data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the kind of each block, and its checked payload."""
    if not data:
        raise _damaged(name, "it is empty")
    if not _MAGIC.startswith(data[: len(_MAGIC)]):
        raise Damaged(f"{name} is damaged, or raftkv did not write it: replace it with an intact copy")
    offset = 0
    while offset < len(data):
        start = offset + _FIELDS.size + _U32.size
        if start > len(data):
            raise _damaged(name, f"it ends inside the block at byte {offset}")
        fields = data[offset : offset + _FIELDS.size]
        _, version, kind, length = _FIELDS.unpack(fields)
        payload = data[start : start + length]
        if len(payload) < length:
            raise _damaged(name, f"it ends inside the block at byte {offset}")
        if _checksum(fields, payload) != data[start - _U32.size : start]:
            raise _damaged(name, f"the block at byte {offset} has a wrong checksum")
        # Checked after the CRC, so that a flipped bit is not taken for a new version. Later versions keep this header.
        if version != _VERSION:
            raise ArchiveError(f"{name} has format {version}, but this raftkv reads format {_VERSION}: upgrade raftkv")
        yield kind, payload
        offset = start + length


def _block(kind: int, payload: bytes) -> bytes:
    fields = _FIELDS.pack(_MAGIC, _VERSION, kind, len(payload))
    return b"".join((fields, _checksum(fields, payload), payload))


def _trailer(name: str, blocks: bytes) -> bytes:
    return _block(_TRAILER, _checksum(name.encode(), blocks))


def _checksum(fields: bytes, payload: bytes) -> bytes:
    return _U32.pack(crc32c(payload, crc32c(fields)))


def _damaged(name: str, reason: str) -> Damaged:
    return Damaged(f"{name} is damaged ({reason}): replace it with an intact copy")


def _require_pyrage() -> None:
    try:
        _ = pyrage
    except ModuleNotFoundError:
        raise missing_extra("an encrypted archive", "age") from None


def _recipient(text: str) -> Any:
    if _SECRET_KEY in text.upper():
        raise ArchiveError(
            "a recipient is a private key, which members must not have: pass its public key, which age-keygen -y prints"
        )
    _require_pyrage()
    try:
        return pyrage.x25519.Recipient.from_str(text)
    except pyrage.RecipientError:
        raise ArchiveError(
            f"the recipient {text[:70]!r} is not an X25519 public key of age: pass the age1… that age-keygen prints"
        ) from None


def _identity(text: str) -> Any:
    _require_pyrage()
    try:
        return pyrage.x25519.Identity.from_str(text)
    except pyrage.IdentityError:
        raise ArchiveError(
            f"a private key is incomplete, or not an X25519 key of age ({_SECRET_KEY}1…): "
            "pass the file that age-keygen wrote"
        ) from None
