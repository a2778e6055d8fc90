"""Keys and values as text for the browser, without losing a byte."""

import re
from typing import Protocol

from raftkv.admin.browse.diff import hunks
from raftkv.admin.browse.json_text import formatted_json
from raftkv.admin.console.site import SiteError
from raftkv.client._core import scope

_NOT_EDITABLE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")
"""Characters that a text area hides or changes. They include the carriage return."""
_HEX_LINE_BYTES = 16


class ObjectFormat(Protocol):
    """Converts stored objects to YAML and back, and guards their writes. The methods may block."""

    def to_yaml(self, key: bytes, value: bytes) -> str | None:
        """Return an object as YAML, or None for another value."""

    def from_yaml(self, key: bytes, text: str, stored: bytes) -> bytes:
        """Return the value for the edited YAML of the value `stored`.

        Raises:
            ValueError: the text is invalid.
        """

    def checked(self, key: bytes, value: bytes, stored: bytes) -> bytes:
        """Return what to write for any value that replaces `stored`, which is empty for a new key.

        Raises:
            ValueError: the value must not be written.
        """

    def diff(self, key: bytes, old: bytes | None, new: bytes | None) -> list[str] | None:
        """Return the lines of a unified diff, or None if neither value is an object."""


def key_text(key: str | bytes) -> str:
    """Return a key of the client with one character per byte, so that JavaScript sorts keys as the store does."""
    return scope.key_bytes(key).decode("latin-1")


def key_bytes(text: str) -> bytes:
    """Return the key for a result of `key_text`.

    Raises:
        SiteError: a character is above U+00FF.
    """
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        raise SiteError(f"The key {text!r} must have one character per byte.") from None


def show(key: bytes, value: bytes, objects: ObjectFormat | None) -> tuple[str, str]:
    """Return the form in which a value is shown (yaml, text or hex), and its text."""
    if objects and (text := objects.to_yaml(key, value)):
        return "yaml", text
    text = value.decode(errors="replace")
    if text.encode() == value and not _NOT_EDITABLE.search(text):
        return "text", text
    return "hex", "\n".join(value[at : at + _HEX_LINE_BYTES].hex(" ") for at in range(0, len(value), _HEX_LINE_BYTES))


def diff(key: bytes, old: bytes | None, new: bytes | None, objects: ObjectFormat | None) -> list[str]:
    """Return the lines of a unified diff between two values.

    Args:
        key: the key of both.
        old, new: the values; None: the key does not exist.
        objects: compares them if one is an object.
    """
    if objects and (lines := objects.diff(key, old, new)) is not None:
        return lines
    shown = {value: show(key, value, None) for value in (old, new) if value is not None}
    texts = {value: text for value, (_, text) in shown.items()}
    formatted = {value: text for value in texts if (text := formatted_json(value))}
    # Compare formatted JSON only if all values are JSON, and formatting does not hide a difference in whitespace.
    if len(set(formatted.values())) == len(texts):
        texts = formatted
    before, after = ([] if value is None else texts[value].split("\n") for value in (old, new))
    return list(hunks(before, after))


def parse(key: bytes, text: str, stored: bytes, objects: ObjectFormat | None) -> bytes:
    """Convert edited text back to bytes.

    Args:
        key, stored: the key and its value, which is empty for a new key.
        text: the new value, in the form that `show` chose for `stored`.
        objects: encodes objects, and checks every write.

    Raises:
        SiteError: the text is invalid, or the value must not be written.
    """
    form, _ = show(key, stored, objects)
    try:
        if objects and form == "yaml":
            value = objects.from_yaml(key, text, stored)
        else:
            value = bytes.fromhex(text) if form == "hex" else text.encode()
        return objects.checked(key, value, stored) if objects else value
    except ValueError as error:
        raise SiteError(f"Not saved: {error}") from error
