"""Numbers of JSON as they were written. A float would round those with many digits."""

import json
import math
import re
import secrets
import sys
from collections.abc import Callable
from decimal import Decimal
from typing import Any

_FLOAT = re.compile(r"[:,\[]-?[0-9]+[.e]")
"""Matches every float within compact JSON, and little else."""


class Number(float):
    """A float that remembers its text in JSON, which `repr` returns."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


def _exact(number: float) -> Decimal:
    """Return the value of a number's text. Outside of the range of a float, that is zero or infinity."""
    return Decimal(repr(number) if 0 < abs(number) < math.inf else number)


def is_rounded(value: Any) -> bool:
    """Return whether a value is a `Number` with more digits than a float prints.

    >>> is_rounded(Number("1.10")), is_rounded(Number("0.10000000000000000001"))
    (False, True)
    """
    return isinstance(value, Number) and _exact(value) != _exact(float(value))


def to_json(value: Any, encoder: json.JSONEncoder, is_kept: Callable[[Number], bool]) -> str:
    """Return JSON in which each `Number` that `is_kept` has its own text."""
    # The json module cannot write a given text, so each such number passes through it as a marked string.
    mark = secrets.token_hex()

    def marked(one: Any) -> Any:
        if isinstance(one, dict):
            return dict(zip(one, map(marked, one.values()), strict=True))
        if isinstance(one, list):
            return list(map(marked, one))
        return f"{mark}{one!r}{mark}" if isinstance(one, Number) and is_kept(one) else one

    return encoder.encode(marked(value)).replace(f'"{mark}', "").replace(f'{mark}"', "")


def to_exact_json(value: dict[str, Any] | list[Any], encoder: json.JSONEncoder) -> str:
    """Return compact JSON, with all digits of the numbers that a float would round.

    >>> to_exact_json([Number("1.10"), Number("0.10000000000000000001")], json.JSONEncoder(separators=(",", ":")))
    '[1.1,0.10000000000000000001]'
    """
    text = encoder.encode(value)
    # Most objects have no float, and visiting their values would take longer than encoding them.
    return to_json(value, encoder, is_rounded) if _FLOAT.search(text) else text


def is_same_number(shown: Any, stored: Any) -> bool:
    """Return whether a value that was read from YAML is a stored number, in any spelling."""
    if type(stored) not in (int, float, Number) or isinstance(shown, bool):
        return False
    if isinstance(shown, int | float):
        return _exact(shown) == _exact(stored) or (shown == stored and not is_rounded(shown) and not is_rounded(stored))
    # YAML reads digits beyond the range of a float as a string.
    return bool(abs(stored) > sys.float_info.max and shown == repr(stored))
