"""Text is read up to a limit, and only as UTF-8."""

import io

import pytest

from raftkv.system import text
from raftkv.system.text import InputError, TooLong, decode, read_bytes, read_line


@pytest.mark.parametrize("piece", [1, 3, 4, 5, 100])
def test_the_limit_is_exact_for_any_size_of_the_pieces(monkeypatch: pytest.MonkeyPatch, piece: int) -> None:
    monkeypatch.setattr(text, "_PIECE_BYTES", piece)
    assert read_bytes(io.BytesIO(b"a\nb\n"), "f", 4) == b"a\nb\n"
    file = io.BytesIO(b"abc\n\nab\nabcd")
    assert [read_line(file, "f", 4) for _ in range(5)] == [b"abc\n", b"\n", b"ab\n", b"abcd", b""]
    for read in (read_bytes, read_line):
        file = io.BytesIO(b"abcd\nmore")
        with pytest.raises(TooLong, match="f is longer than the limit of 4 bytes"):
            read(file, "f", 4)
        assert file.tell() == 5


@pytest.mark.parametrize("any_bytes", [False, True])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"])
def test_wide_encodings_are_refused(encoding: str, mark: str, any_bytes: bool) -> None:
    with pytest.raises(InputError, match="f is not in the encoding UTF-8"):
        decode(f"{mark}text\n".encode(encoding), "f", any_bytes=any_bytes)


def test_other_bytes_stay() -> None:
    assert (
        decode("a\0b\r\ufeff\x1a\r\n".encode() + b"\xff\xfe", "f", any_bytes=True) == "a\0b\r\ufeff\x1a\n\udcff\udcfe"
    )
