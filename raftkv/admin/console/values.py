"""Keys and values as text for the browser, without losing a byte."""

import re
from typing import NamedTuple, Protocol

from raftkv.admin.browse.diff import aligned, hunks
from raftkv.admin.browse.json_text import formatted_json
from raftkv.admin.console.site import SiteError
from raftkv.client import internal

_LINE_END = re.compile(r"\r\n?|\n")
"""The line ends that a text area replaces with a line feed."""
_HEX_LINE_BYTES = 16


class Shown(NamedTuple):
    """A value as the page shows and edits it."""

    form: str
    """yaml, text or hex."""
    text: str
    managed: str = ""
    """The managedFields of an object, which `text` omits."""


class Matcher(Protocol):
    """Decides which keys a search finds."""

    def matches(self, key: bytes, value: bytes) -> bool:
        """Return whether a key or its value contains the text. This may block."""

    def summary(self) -> str:
        """Return a sentence about the values that could not be decoded; empty if there were none."""


class _Literal(NamedTuple):
    text: bytes

    def matches(self, key: bytes, value: bytes) -> bool:
        return self.text in key or self.text in value

    def summary(self) -> str:
        return ""


class ObjectFormat:
    """Decodes, compares and guards values. The methods may block.

    This class knows no objects and no encryption. raftctl overrides each method with its own code.
    """

    def to_yaml(self, key: bytes, value: bytes) -> Shown | None:
        """Return an object as YAML, or None for another value."""
        return None

    def from_yaml(self, key: bytes, text: str, stored: bytes) -> bytes:
        """Return the value for the edited YAML of the value `stored`.

        Raises:
            ValueError: the text is invalid, or `stored` is no object.
        """
        raise ValueError("the key holds no object.")

    def encryption(self, value: bytes) -> str:
        """Return the name of the key with which a value is encrypted; empty if it is not."""
        return ""

    def checked(self, key: bytes, value: bytes, stored: bytes) -> bytes:
        """Return what to write for any value that replaces `stored`, which is empty for a new key.

        Raises:
            ValueError: the value must not be written.
        """
        return value

    def diff(self, key: bytes, old: bytes | None, new: bytes | None) -> list[str]:
        """Return the lines of a unified diff between two values. None: the key does not exist."""
        texts = {value: show(key, value, self).text for value in (old, new) if value is not None}
        formatted = {value: text for value in texts if (text := formatted_json(value))}
        # Compare formatted JSON only if all values are JSON, and formatting does not hide a difference in whitespace.
        if len(set(formatted.values())) == len(texts):
            texts = formatted
        before, after = ([] if value is None else texts[value].split("\n") for value in (old, new))
        return list(hunks(before, after))

    def matcher(self, text: bytes) -> Matcher:
        """Return a `Matcher` for one search."""
        return _Literal(text)


def key_text(key: str | bytes) -> str:
    """Return a key of the client with one character per byte, so that JavaScript sorts keys as the store does."""
    return internal.key_bytes(key).decode("latin-1")


def key_bytes(text: str) -> bytes:
    """Return the key for a result of `key_text`.

    Raises:
        SiteError: a character is above U+00FF.
    """
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        raise SiteError(f"The key {text!r} must have one character per byte.") from None


def show(key: bytes, value: bytes, objects: ObjectFormat) -> Shown:
    """Return a value as YAML, as text or in hexadecimal. As in raftctl, a value with a zero byte is binary."""
    if shown := objects.to_yaml(key, value):
        return shown
    text = value.decode(errors="replace")
    if text.encode() == value and "\0" not in text:
        return Shown("text", text)
    rows = (value[at : at + _HEX_LINE_BYTES].hex(" ") for at in range(0, len(value), _HEX_LINE_BYTES))
    return Shown("hex", "\n".join(rows))


def parse(key: bytes, text: str, form: str, stored: bytes, objects: ObjectFormat) -> bytes:
    """Convert edited text back to bytes.

    Args:
        key, stored: the key and its value, which is empty for a new key.
        text, form: the new value, and its `Shown.form`.
        objects: encodes objects, and checks every write.

    Raises:
        SiteError: the text is invalid, or the value must not be written.
    """
    try:
        if form == "yaml":
            value = objects.from_yaml(key, text, stored)
        else:
            value = _from_hex(text) if form == "hex" else with_line_ends(text, show(key, stored, objects).text).encode()
        return objects.checked(key, value, stored)
    except ValueError as error:
        raise SiteError(f"Not saved: {error}") from error


def with_line_ends(text: str, original: str) -> str:
    r"""Return the content of a text area with the line ends of the `original` from which it was edited.

    A changed line keeps its end, and an added line ends as the one before it.

    >>> with_line_ends("a\nnew\nb\nC\n", "a\r\nb\nc\r")
    'a\r\nnew\r\nb\nC\r'
    """
    if "\r" not in original:
        return text
    ends, lines = _LINE_END.findall(original), _LINE_END.split(text)
    pieces: list[str] = []
    for old, new in aligned(_LINE_END.split(original), lines):
        for offset, at in enumerate(new):
            source = min(old.start + offset, old.stop - 1, len(ends) - 1)
            pieces += lines[at], ends[max(source, 0)]
    return "".join(pieces[:-1])


def _from_hex(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise ValueError("this value is binary. Enter two hexadecimal digits per byte, such as 0a ff.") from None
