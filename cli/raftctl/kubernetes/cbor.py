"""CBOR as the API server stores custom resources (feature gate CBORServingAndStorage; KEP-4222).

It holds the values of JSON, but all strings are byte strings, including the keys of maps.
"""

import base64
import io
import math
from collections import defaultdict
from typing import Any, NoReturn

lazy import cbor2

from raftctl.golang import valid_text

CBOR = b"\xd9\xd9\xf7"
"""First bytes of such a value: the tag of self-described CBOR (RFC 8949, section 3.4.6)."""
_BASE64_TAG = 22
"""Tag of binary data, which JSON shows as base64."""


def load(value: bytes) -> Any:
    """Return the JSON value of a stored value that begins with `CBOR`.

    Raises:
        ValueError: the value is damaged, or contains something that JSON cannot express.
        ImportError: cbor2 is missing, because it is not installed by default on Intel Macs.
    """
    # Refuse all other tags: with cbor2's tags for shared values, a few bytes can describe a huge or cyclic object.
    tags: defaultdict[int, Any] = defaultdict(lambda: _refuse_tag, {_BASE64_TAG: _base64})
    # Below the tag of self-described CBOR, cbor2 would return immutable types instead of dicts and lists.
    file = io.BytesIO(value.removeprefix(CBOR))
    try:
        found = cbor2.load(file, semantic_decoders=tags, allow_duplicate_keys=False, strict_hashable_types=True)
    except cbor2.CBORDecodeError as error:
        raise ValueError(str(error)) from error
    if file.read(1):
        raise ValueError("data follows the object")
    return _to_json(found)


def dump(value: Any) -> bytes:
    """Return a JSON value as the API server encodes it: with sorted keys, and the shortest form of each number.

    Raises:
        ValueError: the value contains something that JSON cannot express.
        ImportError: cbor2 is missing.
    """
    return CBOR + cbor2.dumps(_from_json(value), canonical=True)


def _refuse_tag(value: Any, immutable: bool) -> NoReturn:
    raise ValueError("unexpected tag")


def _base64(value: Any, immutable: bool) -> str:
    return base64.b64encode(value).decode()


def _to_json(value: Any) -> Any:
    if isinstance(value, bytes):
        return valid_text(value)
    if isinstance(value, list):
        return [_to_json(item) for item in value]
    if isinstance(value, dict):
        found = {_to_json(key): _to_json(item) for key, item in value.items()}
        if len(found) < len(value):
            raise ValueError("a name occurs twice")
        if not all(isinstance(key, str) for key in found):
            raise ValueError("a name is not a string")
        return found
    return value if isinstance(value, str) else _scalar(value)


def _from_json(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, list):
        return [_from_json(item) for item in value]
    if isinstance(value, dict):
        return {key.encode(): _from_json(item) for key, item in value.items()}
    if isinstance(value, int) and not -(2**63) <= value < 2**63:
        # Store a float, as the API server does when it reads such an integer from JSON. It cannot read one from CBOR.
        return float(value)
    # cbor2 finds the shortest form only for the type itself, not for a `Number`.
    return _scalar(float(value) if isinstance(value, float) else value)


def _scalar(value: Any) -> Any:
    if value is None or isinstance(value, int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    raise ValueError(f"{value!r} is not a value of JSON")
