"""The HPACK decoder, compared with that of the hpack library.

The inputs come from seeds, because Hypothesis takes much longer to generate them than it takes to decode them.
"""

import random

import hpack
import pytest

from raftkv.transport.http.frames import ProtocolError
from raftkv.transport.http.hpack import Decoder

LIMIT = 4000

NAMES = (b":method", b":path", b"grpc-timeout", b"cookie", b"x")
VALUES = (b"GET", b"/", b"5S", b"")
EDGE_STRINGS = (b"\x81\xff", b"\x81\x1f", b"\x84\xff\xff\xff\xff", b"\x82\x1f\xff", b"\x85", b"\x7f\x80\x01", b"\x80")
EDGE_CHUNKS = (b"\x20", b"\x3f\xe1\x1f", b"\x3f\xe2\x1f", b"\x3f\x81\x00", b"\xff\x00", b"\xbe", b"\x80", b"\x5e")


def up_to(rng: random.Random, limit: int) -> int:
    """Return a size from 0 to `limit`. Small ones are more likely."""
    return rng.randint(0, rng.randint(1, limit))


def random_header(rng: random.Random) -> tuple[bytes, bytes, bool]:
    """Return a name, a value, and whether they must stay out of the table."""
    name = rng.choice((rng.choice(NAMES), rng.randbytes(up_to(rng, 20))))
    value = rng.choice((rng.choice(VALUES), rng.randbytes(up_to(rng, 60)), bytes(up_to(rng, 1500))))
    return name, value, rng.random() < 0.5


def random_string(rng: random.Random) -> bytes:
    data = rng.randbytes(up_to(rng, 12))
    return rng.choice((bytes([len(data)]) + data, bytes([0x80 | len(data)]) + data, rng.choice(EDGE_STRINGS)))


def random_chunk(rng: random.Random) -> bytes:
    """Return a part of a block, which is often invalid."""
    literals = [start + random_string(rng) + random_string(rng) for start in (b"\x40", b"\x0f\x01")]
    return rng.choice((rng.randbytes(up_to(rng, 6)), rng.randbytes(1), rng.choice(EDGE_CHUNKS), *literals))


class Pair:
    """Both decoders of a connection."""

    def __init__(self) -> None:
        self.ours = Decoder(LIMIT)
        self.library = hpack.Decoder(max_header_list_size=LIMIT)

    def decode(self, block: bytes) -> bool:
        """Decode a block with both decoders, and return whether it is valid."""
        try:
            expected = [(bytes(name), bytes(value)) for name, value in self.library.decode(block, raw=True)]
        except hpack.HPACKError, IndexError:
            expected = None
        try:
            found = self.ours.decode(block)
        except ProtocolError:
            found = None
        assert found == expected, block.hex()
        entries = [(bytes(name), bytes(value)) for name, value in self.library.header_table.dynamic_entries]
        assert found is None or list(self.ours._entries) == entries
        return found is not None


@pytest.mark.slow
def test_encoded_headers() -> None:
    for seed in range(500):
        rng, encoder, pair = random.Random(seed), hpack.Encoder(), Pair()
        for _ in range(rng.randint(1, 8)):
            if (size := rng.choice((None, 0, 50, 4096))) is not None:
                encoder.header_table_size = size
            headers = [random_header(rng) for _ in range(up_to(rng, 12))]
            if not pair.decode(encoder.encode(headers, huffman=rng.random() < 0.5)):
                break


def test_arbitrary_blocks() -> None:
    for seed in range(2000):
        rng, pair = random.Random(seed), Pair()
        for _ in range(6):
            if not pair.decode(b"".join(random_chunk(rng) for _ in range(up_to(rng, 12)))):
                break


def test_a_header_that_exceeds_the_limit_and_the_table_is_refused() -> None:
    assert not Pair().decode(b"\x40\x01n" + b"\x7f\xe1\x1f" + b"a" * 4064)


def test_table_size_updates_do_not_count_towards_the_header_size() -> None:
    """They once did, so a block of many valid headers was refused after a table size update."""
    header = b"\x00\x01n\x7f" + bytes((LIMIT - 33 - 127 & 0x7F | 0x80, LIMIT - 33 - 127 >> 7)) + b"v" * (LIMIT - 33)
    assert Pair().decode(b"\x20\x3f\xe1\x1f" + header)
    with pytest.raises(ProtocolError):
        Decoder(LIMIT).decode(b"\x20" * 65)


def test_every_huffman_symbol() -> None:
    encoder = hpack.Encoder()
    pair = Pair()
    for first in range(256):
        value = bytes((first, 255 - first, first, first ^ 1))
        assert pair.decode(encoder.encode([(b"x", value, True)], huffman=True))


def test_the_version_changes_whenever_the_table_does() -> None:
    decoder = Decoder(LIMIT)
    for block in (b"\x40\x01a\x01b", b"\x20", b"\x40\x01a\x01b", b"\x3f\xe1\x1f"):
        before = decoder.version
        decoder.decode(block)
        assert decoder.version > before
    before = decoder.version
    decoder.decode(b"\x82\x86\x84\x00\x01a\x01b")
    assert decoder.version == before


def test_a_block_of_table_size_updates_is_refused() -> None:
    decoder = Decoder(LIMIT)
    assert decoder.decode(b"\x20\x3f\xe1\x1f\x82") == [(b":method", b"GET")]
    with pytest.raises(ProtocolError):
        decoder.decode(b"\x20" * 10_000)


def test_every_huffman_code_and_static_entry_matches_the_library() -> None:
    for symbol in range(256):
        header = (b"name", bytes([symbol]) * 3)
        assert Decoder(4096).decode(hpack.Encoder().encode([header], huffman=True)) == [header]
    static = Decoder(4096).decode(bytes(0x80 | index for index in range(1, 62)))
    assert (static[0], static[1], static[60]) == (
        (b":authority", b""),
        (b":method", b"GET"),
        (b"www-authenticate", b""),
    )
