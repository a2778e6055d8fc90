"""Finds text in keys and in their decoded values, for `get --grep` and the console."""

import base64
import codecs
import contextlib
import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from raftctl.kubernetes import cbor
from raftctl.kubernetes.compression import FRAME, decompress
from raftctl.kubernetes.encryption import Keyring, label
from raftctl.kubernetes.numbers import to_exact_json
from raftctl.kubernetes.objects import PROTOBUF, NotAnObject, decode, has_unknown_fields
from raftctl.kubernetes.yaml import dump
from raftctl.printers import shown

_BINARY_FORMATS = (PROTOBUF, FRAME, cbor.CBOR)
_BASE64_FIELDS = {"Secret": "data", "ConfigMap": "binaryData"}
"""The field whose values are base64, by the kind of object."""
_HIDING_MARKS = (b"\\", *(f'"{kind}"'.encode() for kind in _BASE64_FIELDS))
"""JSON without any of these contains each of its strings literally."""
_JSON_START = re.compile(rb'[{\[](?:[\s\[\]{},\d.eE+-]|true|false|null)*+"')
"""An object or a list up to its first string. This tells damaged JSON from text such as `[section]` or `{name}`."""
_DAMAGED = "damaged or of an unknown kind"
_ENCODERS = [json.JSONEncoder(separators=(",", ":"), ensure_ascii=escapes) for escapes in (False, True)]
"""JSON as `jq -c` prints it, and as `-w decoded` does."""


class Search:
    """Decides whether a key or its value contains a text. The text is literal, and case matters.

    In JSON and Kubernetes objects, it searches each name and value, and the data of a Secret after decoding its base64.
    A text that was copied from the output, such as `replicas: 3` or `"replicas":3`, is found too.
    Damaged JSON is searched as stored, and counts as undecoded if escapes, base64 or its layout may hide the text.
    """

    def __init__(self, text: bytes, keyring: Keyring) -> None:
        self._bytes, self._text, self._keyring = text, shown(text), keyring
        self._is_yaml, self._is_json = b": " in text or text.endswith(b":"), b'"' in text
        self.undecoded = Counter[str]()
        """Number of values that did not match but may hide the text, by the reason."""

    def matches(self, key: bytes, value: bytes) -> bool:
        """Return whether the key or its decoded value contains the text.

        Raises:
            Failure: a library for the value's cipher is missing.
        """
        if self._bytes in key:
            return True
        value = self._keyring.decrypt(key, value)
        if label(value):
            # Ciphertext contains a short text by chance.
            self.undecoded["encrypted"] += 1
            return False
        if value.startswith(_BINARY_FORMATS):
            return self._in_encoded(value)
        if self._bytes in value:
            return True
        if self._is_yaml or self._is_json or any(mark in value for mark in _HIDING_MARKS):
            stripped = value.removeprefix(codecs.BOM_UTF8).lstrip()
            with contextlib.suppress(NotAnObject, ValueError, RecursionError):
                # `decode` takes only objects and lists.
                return self._in_object(json.loads(stripped) if stripped.startswith(b'"') else decode(stripped))
            if _JSON_START.match(stripped):
                self.undecoded[_DAMAGED] += 1
                return False
        if not value.isascii() and shown(value) != value.decode(errors="ignore"):
            self.undecoded["binary"] += 1
        return False

    def summary(self) -> str:
        """Return a sentence about the values that could not be decoded; empty if there were none."""
        if not (total := self.undecoded.total()):
            return ""
        reasons = ", ".join(f"{count:,} {reason}" for reason, count in sorted(self.undecoded.items()))
        remedy = ": decrypt them with --encryption-config" * ("encrypted" in self.undecoded and not self._keyring.path)
        return f"{total:,} value{'s' * (total > 1)} could not be decoded, and may contain the text ({reasons}){remedy}"

    def _in_encoded(self, value: bytes) -> bool:
        try:
            if self._in_object(decode(value)):
                return True
            # The bytes between known fields are tags and lengths, which would match by chance.
            return self._bytes in decompress(value) and has_unknown_fields(value)
        except NotAnObject, RecursionError:
            if self._bytes in value:
                return True
            self.undecoded[_DAMAGED] += 1
            return False

    def _in_object(self, found: Any) -> bool:
        text = self._text
        return (
            any(text in one for one in _texts(found))
            or any(self._bytes in one for one in _base64_data(found))
            or (self._is_json and any(text in to_exact_json(found, encoder) for encoder in _ENCODERS))
            or (self._is_yaml and text in dump(found))
        )


def _texts(found: Any) -> Iterator[str]:
    """Yield the names and scalars within a JSON value."""
    pending = [found]
    while pending:
        one = pending.pop()
        if isinstance(one, str):
            yield one
        elif isinstance(one, dict):
            yield from one
            pending += one.values()
        elif isinstance(one, list):
            pending += one
        else:
            yield "null" if one is None else str(one).lower()


def _base64_data(found: Any) -> Iterator[bytes]:
    match found:
        case {"kind": str(kind)} if isinstance(data := found.get(_BASE64_FIELDS.get(kind)), dict):
            for text in data.values():
                with contextlib.suppress(ValueError, TypeError):
                    yield base64.b64decode(text)
