"""Go's text forms of numbers, durations, quoted strings and sizes, which etcdctl reads and prints."""

import re

from raftkv.protocol.literals import parse_integer

JSON_ESCAPES = str.maketrans({"&": "\\u0026", "<": "\\u003c", ">": "\\u003e", "\u2028": "\\u2028", "\u2029": "\\u2029"})
"""Table for `str.translate` with the characters that Go escapes so that JSON can be embedded in HTML."""
_ESCAPES = {"a": 0x07, "b": 0x08, "t": 0x09, "n": 0x0A, "v": 0x0B, "f": 0x0C, "r": 0x0D, "\\": 0x5C, '"': 0x22}
_QUOTED = {code: b"\\x%02x" % code for code in (*range(0x20), 0x7F)} | {
    code: b"\\" + name.encode() for name, code in _ESCAPES.items() if name != "\\"
}
"""The escapes of ASCII characters, except that of the backslash."""
_OTHER_BYTES = bytes(code for code in range(256) if code not in _QUOTED)
# These are compiled on first use, which most starts of raftctl do not reach.
_NOT_ASCII = r"[^\0-\x7f\udc80-\udcff]"
_PLAIN = r'[^"\\]+'
_DIGITS = {0: r"\w+", 10: "[0-9]+", 16: "[0-9a-fA-F]+"}
_NUMERIC = r"x([0-9a-fA-F]{2})|([0-7]{3})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})"


def raw(text: str) -> bytes:
    """Return the bytes of an argument or a line of input. Like a Go string, it need not be valid UTF-8."""
    return text.encode("utf-8", "surrogateescape")


def parse_int(text: str, base: int = 10) -> int:
    """Parse a signed 64-bit integer. With base 0, as for flags, its prefix selects the base.

    >>> parse_int("-12"), parse_int("ff", 16), parse_int("0x_ff", 0)
    (-12, 255, 255)

    Raises:
        ValueError: the text is not an integer, or out of range.
    """
    return _parse(text, base, "an integer", "[+-]?", range(-(1 << 63), 1 << 63))


def parse_uint(text: str, base: int = 10) -> int:
    """Parse an unsigned 64-bit integer. With base 0, as for flags, its prefix selects the base.

    >>> parse_uint("ff", 16)
    255

    Raises:
        ValueError: the text is not an unsigned integer, or out of range.
    """
    return _parse(text, base, "an unsigned integer", "", range(1 << 64))


def _parse(text: str, base: int, kind: str, sign: str, allowed: range) -> int:
    shown = quote(raw(text))
    try:
        # Check the syntax first: int() would also accept underscores, whitespace, 0x and non-ASCII digits.
        if not re.fullmatch(sign + _DIGITS[base], text):
            raise ValueError
        number = int(text, base) if base else parse_integer(text)
    except ValueError:
        raise ValueError(f"{shown} is not {'a hexadecimal number (without 0x)' if base == 16 else kind}") from None
    if number not in allowed:
        raise ValueError(f"{shown} does not fit in 64 bits")
    return number


def parse_bool(text: str) -> bool:
    """Parse a boolean: 1, t, T, TRUE, true, True, or 0, f, F, FALSE, false, False.

    Raises:
        ValueError: the text is none of these.
    """
    if text in ("1", "t", "T", "TRUE", "true", "True"):
        return True
    if text in ("0", "f", "F", "FALSE", "false", "False"):
        return False
    raise ValueError(f"{quote(raw(text))} is neither true nor false")


def format_duration(nanoseconds: int) -> str:
    """Format a duration as Go prints it.

    >>> format_duration(1_262_245), format_duration(90_500_000_000), format_duration(0), format_duration(12)
    ('1.262245ms', '1m30.5s', '0s', '12ns')
    """
    if not nanoseconds:
        return "0s"
    for unit, digits in (("ns", 0), ("µs", 3), ("ms", 6)):
        if nanoseconds < 10 ** (digits + 3):
            return _fraction(nanoseconds, digits) + unit
    seconds = _fraction(nanoseconds % (60 * 10**9), 9) + "s"
    hours, minutes = divmod(nanoseconds // (60 * 10**9), 60)
    return f"{hours}h{minutes}m{seconds}" if hours else f"{minutes}m{seconds}" if minutes else seconds


def _fraction(number: int, digits: int) -> str:
    whole, part = divmod(number, 10**digits)
    return f"{whole}.{part:0{digits}}".rstrip("0").rstrip(".") if digits else str(whole)


def quote(data: bytes) -> str:
    """Return bytes as a Go string literal.

    >>> print(quote(b'a"\\\\\\n\\xff'), quote("é\\u2028".encode()))
    "a\\"\\\\\\n\\xff" "é\\u2028"
    """
    # One replacement for each distinct byte is many times faster than a loop over the characters.
    data = data.replace(b"\\", b"\\\\")
    if special := data.translate(None, _OTHER_BYTES):
        for code in set(special):
            data = data.replace(code.to_bytes(), _QUOTED[code])
    if data.isascii():
        return f'"{data.decode()}"'
    return '"' + "\\udc".join(map(_beyond_ascii, data.split(b"\\udc"))) + '"'


def _beyond_ascii(data: bytes) -> str:
    """Escape the invalid bytes and the unprintable characters of data that does not contain `\\udc`."""
    text = data.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return text
    # Python escapes an invalid byte several times faster while it encodes than while it decodes.
    escaped = re.sub(_NOT_ASCII, _quoted_character, text).encode("utf-8", "backslashreplace")
    return escaped.replace(b"\\udc", b"\\x").decode()


def name(key: bytes) -> str:
    """Return a key, or other bytes for a message, with Go's escapes but without quotes."""
    return quote(key)[1:-1]


def _quoted_character(found: re.Match[str]) -> str:
    code = ord(found[0])
    return found[0] if found[0].isprintable() else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def scan_quoted(text: str) -> tuple[bytes, str]:
    """Parse the Go string literal at the start of a text, "…" with escapes or `…` raw.

    Return its bytes and the rest of the text.

    >>> scan_quoted('"a\\\\x41\\\\u00e9" rest'), scan_quoted("`raw\\\\n`")
    ((b'aA\\xc3\\xa9', ' rest'), (b'raw\\\\n', ''))

    Raises:
        ValueError: there is no literal, or it is malformed.
    """
    if text[:1] == "`":
        content, closed, rest = text[1:].partition("`")
        if not closed:
            raise ValueError("the closing backquote is missing")
        return raw(content), rest
    if text[:1] != '"':
        raise ValueError("expected a quoted string")
    out, at = bytearray(), 1
    while at < len(text):
        if text[at] == '"':
            return bytes(out), text[at + 1 :]
        plain = re.compile(_PLAIN).match(text, at)
        piece, at = (raw(plain[0]), plain.end()) if plain else _escape(text, at + 1)
        out += piece
    raise ValueError("the closing quote is missing")


def _escape(text: str, at: int) -> tuple[bytes, int]:
    if text[at : at + 1] and text[at] in _ESCAPES:
        return bytes([_ESCAPES[text[at]]]), at + 1
    match = re.compile(_NUMERIC).match(text, at)
    if match is None:
        raise ValueError(f"unknown escape {text[at - 1 : at + 1]}")
    byte = int(match[1], 16) if match[1] else int(match[2], 8) if match[2] else None
    if byte is not None and byte < 0x100:
        return bytes([byte]), match.end()
    code = int(match[3] or match[4], 16) if byte is None else 0x110000
    if code > 0x10FFFF or 0xD800 <= code < 0xE000:
        raise ValueError(f"escape {text[at - 1 : match.end()]} is not a valid character")
    return chr(code).encode(), match.end()


def hexadecimal(data: bytes) -> bytes:
    """Return bytes as \\x00 escapes (--hex)."""
    return ("\\x" + data.hex(" ").replace(" ", "\\x")).encode() if data else b""


def humanize(size: int) -> str:
    """Format a size in bytes with a decimal unit and two digits.

    >>> humanize(9), humanize(20480), humanize(1_500_000), humanize(25_450)
    ('9 B', '20 kB', '1.5 MB', '26 kB')
    """
    if size < 10:
        return f"{size} B"
    unit = 0
    while unit < 6 and size >= 1000 ** (unit + 1):
        unit += 1
    # Round twice, as etcdctl does: first to tenths, with halves up, and then to the digits that are printed.
    value = int(size / 1000**unit * 10 + 0.5) / 10
    name = ("B", "kB", "MB", "GB", "TB", "PB", "EB")[unit]
    return f"{value:.1f} {name}" if value < 10 else f"{value:.0f} {name}"


def valid_text(value: str | bytes) -> str:
    """Return a string as Go's JSON shows it, with U+FFFD for each byte that is not UTF-8.

    Go stores any bytes in a string. protobuf for Python returns such a field as bytes.
    """
    return (
        value if isinstance(value, str) else re.sub("[\udc80-\udcff]", "\ufffd", value.decode(errors="surrogateescape"))
    )
