"""Keys and values as text for the browser, without losing a byte."""

import difflib
import re
from collections.abc import Callable
from typing import NamedTuple

from raftkv.client._core import scope
from raftkv.tools.browse.json_text import formatted_json
from raftkv.tools.console.site import SiteError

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
    """Return the key for a result of `key_text`.

    Raises:
        SiteError: a character is above U+00FF.
    """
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


def diff(old: bytes | None, new: bytes | None, objects: ObjectFormat | None) -> list[str]:
    """Return the lines of a unified diff between two values. None stands for a key that does not exist."""
    values = [value for value in (old, new) if value is not None]
    shown = {value: show(value, objects) for value in values}
    texts = {value: text for value, (_, text) in shown.items()}
    formatted = {value: text for value in values if shown[value][0] != "yaml" and (text := formatted_json(value))}
    # Compare formatted JSON only if all values are JSON, and formatting does not hide a difference in whitespace.
    if len(set(formatted.values())) == len(texts):
        texts = formatted
    before, after = ([] if value is None else texts[value].split("\n") for value in (old, new))
    return list(difflib.unified_diff(before, after, lineterm=""))[2:]


def parse(text: str, stored: bytes, objects: ObjectFormat | None) -> bytes:
    """Convert edited text back to bytes. The text is in the form that `show` chose for the value `stored`.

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
