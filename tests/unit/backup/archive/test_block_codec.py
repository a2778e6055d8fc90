"""Blocks: their format, their encryption, and what damage does to them."""

import random
import sys
from pathlib import Path

import pytest
from pyrage import x25519

from raftkv.backup.archive.block_codec import BlockDecoder, BlockEncoder, check_blocks, read_identities
from raftkv.backup.archive.errors import ArchiveError
from tests.support.blocks import HEADER_BYTES, block, chunks, framed

KEY, OTHER_KEY = x25519.Identity.generate(), x25519.Identity.generate()
PRIVATE, PUBLIC = str(KEY), str(KEY.to_public())
LARGE = random.Random(1).randbytes(5 << 19)
"""Incompressible, so that it is encrypted in three chunks."""


@pytest.fixture(params=[[], [PUBLIC]], ids=["plain", "encrypted"])
def encoder(request: pytest.FixtureRequest) -> BlockEncoder:
    return BlockEncoder(request.param)


def decoded(data: bytes, *identities: str) -> list[bytes]:
    return list(BlockDecoder(identities).decode("object", data))


def test_concatenated_blocks_are_checked_without_a_key_and_decoded_in_order(encoder: BlockEncoder) -> None:
    contents = [b"first", b"", LARGE, b"last"]
    merged = b"".join(map(encoder.encode, contents))
    check_blocks("object", merged)
    assert decoded(merged, PRIVATE) == contents


def test_contents_are_compressed_before_they_are_encrypted(encoder: BlockEncoder) -> None:
    assert len(encoder.encode(b"value" * 100_000)) < 1000


def test_a_block_of_the_first_format_stays_readable() -> None:
    assert decoded(
        block(bytes.fromhex("28b52ffd2405290000") + b"hello" + bytes.fromhex("a36d9f88"), encrypted=False)
    ) == [b"hello"]


def test_every_flipped_bit_is_noticed(encoder: BlockEncoder) -> None:
    data = encoder.encode(b"one") + encoder.encode(b"two")
    for bit in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(ArchiveError, match=r"^object is damaged"):
            check_blocks("object", bytes(damaged))
        with pytest.raises(ArchiveError, match=r"^object is damaged"):
            decoded(bytes(damaged), PRIVATE)


def test_every_cut_inside_a_block_is_noticed(encoder: BlockEncoder) -> None:
    first = encoder.encode(b"one")
    data = first + encoder.encode(b"two")
    for length in set(range(len(data))) - {len(first)}:
        with pytest.raises(ArchiveError, match=r"^object is damaged \(it (ends inside|is empty)"):
            check_blocks("object", data[:length])


def test_damage_from_before_the_crc_was_computed_is_noticed(encoder: BlockEncoder) -> None:
    data = encoder.encode(LARGE[:100])
    payload = bytearray(data[HEADER_BYTES:])
    payload[-30] ^= 1
    with pytest.raises(ArchiveError, match=r"^object is damaged"):
        decoded(block(bytes(payload), encrypted=bool(data[5])), PRIVATE)


@pytest.mark.parametrize("order", [(), (0, 1), (0, 2), (1, 0, 2), (0, 1, 1, 2)], ids=str)
def test_dropped_repeated_and_swapped_chunks_are_noticed(order: tuple[int, ...]) -> None:
    files = chunks(BlockEncoder([PUBLIC]).encode(LARGE))
    assert decoded(framed(*files), PRIVATE) == [LARGE]
    with pytest.raises(ArchiveError, match=r"^object is damaged"):
        decoded(framed(*(files[place] for place in order)), PRIVATE)


def test_a_foreign_object_and_a_newer_format_are_named() -> None:
    with pytest.raises(ArchiveError, match="raftkv did not write it"):
        check_blocks("object", b"<html>Bad Gateway</html>")
    with pytest.raises(ArchiveError, match=r"has format 2, .*: upgrade raftkv"):
        check_blocks("object", block(b"x", encrypted=False, version=2))


def test_only_the_key_of_a_recipient_opens_a_block() -> None:
    data = BlockEncoder([PUBLIC]).encode(LARGE[:100])
    assert LARGE[:16] in BlockEncoder().encode(LARGE[:100])
    assert LARGE[:16] not in data
    with pytest.raises(ArchiveError, match=r"object is encrypted: .*--identity"):
        decoded(data)
    with pytest.raises(ArchiveError, match=f"another key than {OTHER_KEY.to_public()}: ") as raised:
        decoded(data, str(OTHER_KEY))
    assert str(OTHER_KEY) not in str(raised.value)
    assert decoded(data, str(OTHER_KEY), PRIVATE) == [LARGE[:100]]


def test_each_recipient_can_open_a_block() -> None:
    data = BlockEncoder([PUBLIC, str(OTHER_KEY.to_public())]).encode(b"both")
    assert decoded(data, PRIVATE) == decoded(data, str(OTHER_KEY)) == [b"both"]


def test_an_archive_stays_readable_after_encryption_is_turned_on() -> None:
    assert decoded(BlockEncoder().encode(b"before") + BlockEncoder([PUBLIC]).encode(b"after"), PRIVATE) == [
        b"before",
        b"after",
    ]


def test_a_file_of_identities_may_have_comments_and_several_keys(tmp_path: Path) -> None:
    (tmp_path / "keys").write_bytes(f"# public key: {PUBLIC}\r\n{PRIVATE}\r\n\r\n{OTHER_KEY}".encode())
    assert read_identities(tmp_path / "keys") == [PRIVATE, str(OTHER_KEY)]


@pytest.mark.parametrize(
    "text", ["", "# nothing\n", PUBLIC, "s3cret \xff"], ids=["empty", "comment", "public", "other"]
)
def test_another_file_is_refused_without_quoting_it(text: str, tmp_path: Path) -> None:
    (tmp_path / "keys").write_text(text, encoding="latin-1")
    with pytest.raises(ArchiveError, match="is not a file of age private keys") as raised:
        read_identities(tmp_path / "keys")
    assert "s3cret" not in str(raised.value)


def test_mistakes_with_keys_are_explained_without_showing_a_private_key(tmp_path: Path) -> None:
    for mistake, explanation in (
        (lambda: BlockEncoder([PRIVATE]), "a recipient is a private key"),
        (lambda: BlockEncoder([PUBLIC[:-1]]), "is not an X25519 public key"),
        (lambda: BlockDecoder([PRIVATE[:-1]]), "a private key is incomplete"),
        (lambda: read_identities(PRIVATE), "in place of a file name"),
        (lambda: read_identities(tmp_path / "absent"), "No such file"),
    ):
        with pytest.raises(ArchiveError, match=explanation) as raised:
            mistake()
        assert PRIVATE[20:40] not in str(raised.value)


def test_only_encryption_needs_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyrage", None)
    assert decoded(BlockEncoder().encode(b"x")) == [b"x"]
    with pytest.raises(ArchiveError, match=r"pip install 'raftkv\[age\]'"):
        BlockEncoder([PUBLIC])
