"""Blocks: their format, their encryption, and what damage does to them."""

import random
from compression import zstd
from pathlib import Path

import pytest
from pyrage import x25519

from raftkv.backup.archive import block_codec, limits
from raftkv.backup.archive.block_codec import (
    MAX_IDENTITY_BYTES,
    BlockDecoder,
    BlockEncoder,
    checked_blocks,
    read_identities,
    with_trailer,
)
from raftkv.backup.archive.errors import ArchiveError, Damaged
from raftkv.backup.archive.limits import MAX_MANIFEST_BYTES
from raftkv.backup.archive.names import LABEL, ManifestName
from raftkv.backup.archiver import ArchiveOptions
from tests.support.builders.blocks import HEADER_BYTES, block, chunks, framed, trailer
from tests.support.libraries import uninstall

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
    data = with_trailer("object", merged)
    assert checked_blocks("object", data) == merged
    assert decoded(data, PRIVATE) == contents


def test_contents_are_compressed_before_they_are_encrypted(encoder: BlockEncoder) -> None:
    assert len(encoder.encode(b"value" * 100_000)) < 1000


def test_a_block_of_the_first_format_stays_readable() -> None:
    assert decoded(
        block(bytes.fromhex("28b52ffd2405290000") + b"hello" + bytes.fromhex("a36d9f88"), encrypted=False)
    ) == [b"hello"]


@pytest.mark.slow
def test_every_flipped_bit_is_noticed(encoder: BlockEncoder) -> None:
    data = encoder.encode_object("object", [b"one", b"two"])
    decoder = BlockDecoder([PRIVATE])
    for bit in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        with pytest.raises(ArchiveError, match=r"^object is damaged"):
            checked_blocks("object", bytes(damaged))
        with pytest.raises(ArchiveError, match=r"^object is damaged"):
            list(decoder.decode("object", bytes(damaged)))


def test_every_cut_is_noticed(encoder: BlockEncoder) -> None:
    data = encoder.encode_object("object", [b"one", b"two"])
    for length in range(len(data)):
        with pytest.raises(Damaged, match=r"^object is damaged \(it (ends inside|is empty|is truncated)"):
            checked_blocks("object", data[:length])


def test_the_trailer_covers_the_name_and_the_order_of_the_blocks(encoder: BlockEncoder) -> None:
    one, two = encoder.encode(b"one"), encoder.encode(b"two")
    end = trailer("object", one + two)
    assert with_trailer("object", one + two) == one + two + end
    for data in (two + one + end, one + end, end, one + two + end + one, with_trailer("other", one + two)):
        with pytest.raises(Damaged, match="truncated, or a copy of another object"):
            checked_blocks("object", data)


def test_the_writer_and_the_reader_have_the_same_limits(encoder: BlockEncoder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_BLOCK_BYTES", 1000)
    monkeypatch.setattr(limits, "MAX_OBJECT_BYTES", 5000)
    assert decoded(encoder.encode_object("object", [bytes(1000)] * 2), PRIVATE) == [bytes(1000)] * 2
    for contents in ([bytes(1001)], [LARGE[:1000]] * 5):
        with pytest.raises(ArchiveError, match="is not written"):
            encoder.encode_object("object", contents)
    with pytest.raises(Damaged, match="the limit of 1000 bytes"):
        decoded(encoder.encode(bytes(1001)), PRIVATE)


def test_the_limits_have_room_for_all_that_the_archiver_writes() -> None:
    options = ArchiveOptions(retention_seconds=1)
    assert limits.MAX_ENTRY_BYTES + 2 * options.block_bytes < limits.MAX_BLOCK_BYTES
    assert 1.1 * (limits.MAX_BLOCK_BYTES + options.backlog_bytes) < limits.MAX_OBJECT_BYTES


@pytest.mark.parametrize("name", [LABEL, ManifestName("0" * 16).name])
def test_the_blocks_of_a_manifest_share_a_small_limit(name: str) -> None:
    half = BlockEncoder().encode(bytes(MAX_MANIFEST_BYTES // 2))
    assert len([*BlockDecoder().decode(name, half * 2)]) == 2
    with pytest.raises(Damaged, match=f"the limit of {MAX_MANIFEST_BYTES} bytes"):
        list(BlockDecoder().decode(name, half * 3))


def test_a_block_cannot_hide_its_size() -> None:
    """Guarantees: sealed-archives."""
    frame = zstd.compress(bytes(200))
    undeclared = zstd.compress(bytes(200), options={zstd.CompressionParameter.content_size_flag: 0})
    understated = frame[:5] + bytes([100]) + frame[6:]
    assert zstd.get_frame_info(understated).decompressed_size == 100
    for payload in (undeclared, understated, frame + frame):
        with pytest.raises(Damaged):
            decoded(block(payload, encrypted=False))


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
        checked_blocks("object", b"<html>Bad Gateway</html>")
    with pytest.raises(ArchiveError, match=r"has format 2, .*: upgrade raftkv"):
        checked_blocks("object", block(b"x", encrypted=False, version=2))


def test_only_the_key_of_a_recipient_opens_a_block() -> None:
    """Guarantees: sealed-archives."""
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
    uninstall(monkeypatch, "pyrage", block_codec)
    assert decoded(BlockEncoder().encode(b"x")) == [b"x"]
    with pytest.raises(ArchiveError, match=r"pip install '\.\[age\]'"):
        BlockEncoder([PUBLIC])


def test_a_file_of_identities_is_text_of_a_limited_size(tmp_path: Path) -> None:
    path = tmp_path / "keys"
    path.write_bytes(b"\xef\xbb\xbf# Jos\xe9\r\n" + PRIVATE.encode())
    assert read_identities(path) == [PRIVATE]
    for data, error in ((PRIVATE.encode("utf-16"), "save it as UTF-8"), (bytes(MAX_IDENTITY_BYTES + 1), "the limit")):
        path.write_bytes(data)
        with pytest.raises(ArchiveError, match=error):
            read_identities(path)
