"""The blocks of an archive, written and taken apart without the code under test."""

import struct

from raftkv.protocol.checksum import crc32c

HEADER_BYTES = 14


def block(payload: bytes, *, encrypted: bool, version: int = 1) -> bytes:
    """Return a block with a valid CRC, following the documented layout."""
    return _block(version, encrypted, payload)


def trailer(name: str, blocks: bytes) -> bytes:
    """Return the block that ends the object `name`, after `blocks`."""
    return _block(1, 2, struct.pack("<I", crc32c(name.encode() + blocks)))


def _block(version: int, kind: int, payload: bytes) -> bytes:
    fields = b"RKVA" + struct.pack("<BBI", version, kind, len(payload))
    return fields + struct.pack("<I", crc32c(fields + payload)) + payload


def chunks(data: bytes) -> list[bytes]:
    """Return the age files in an encrypted block."""
    found, rest = [], data[HEADER_BYTES:]
    while rest:
        end = 4 + int.from_bytes(rest[:4], "little")
        found.append(rest[4:end])
        rest = rest[end:]
    return found


def framed(*files: bytes) -> bytes:
    """Return a block of these age files."""
    return block(b"".join(struct.pack("<I", len(file)) + file for file in files), encrypted=True)
