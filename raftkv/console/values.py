"""Keys and values as text for the browser, without losing a byte."""

import re
from collections.abc import Callable
from typing import NamedTuple

from raftkv.client import scope
from raftkv.console.site import SiteError

_NOT_EDITABLE = re.compile(r"[\x00-\x08\x0b-\x1f\x7f]")
"""Characters that a text area hides or changes. They include the carriage return."""
_HEX_LINE_BYTES = 16


class ObjectFormat(NamedTuple):
    """Converts stored objects to YAML and back."""

    to_yaml: Callable[[bytes], str | None]
    """Returns None for a value that is not an object."""
    from_yaml: Callable[[str, bytes], bytes]
    """Takes the edited text and the stored value.

    Raises:
        ValueError: the text is invalid.
    """


def key_text(key: str | bytes) -> str:
    """Return a key of the client with one character per byte, so that JavaScript sorts keys as the store does."""
    return scope.key_bytes(key).decode("latin-1")


def key_bytes(text: str) -> bytes:
    """Return the key for a result of `key_text`."""
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        raise SiteError(f"The key {text!r} must have one character per byte.") from None


def show(value: bytes, objects: ObjectFormat | None) -> tuple[str, str]:
    """Return the form in which a value is shown (yaml, text or hex), and its text."""
    if objects and (text := objects.to_yaml(value)):
        return "yaml", text
    text = value.decode(errors="replace")
    if text.encode() == value and not _NOT_EDITABLE.search(text):
        return "text", text
    return "hex", "\n".join(value[at : at + _HEX_LINE_BYTES].hex(" ") for at in range(0, len(value), _HEX_LINE_BYTES))


def parse(text: str, stored: bytes, objects: ObjectFormat | None) -> bytes:
    """Return the value for an edited text of `stored`.

    Raises:
        SiteError: the text is invalid.
    """
    form, _ = show(stored, objects)
    try:
        if objects and form == "yaml":
            return objects.from_yaml(text, stored)
        return bytes.fromhex(text) if form == "hex" else text.encode()
    except ValueError as error:
        raise SiteError(f"Not saved: {error}") from error
