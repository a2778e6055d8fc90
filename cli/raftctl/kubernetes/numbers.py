"""Numbers of JSON as they were written. A float would round those with many digits."""

import math
import sys
from decimal import Decimal
from typing import Any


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


def is_same_number(shown: Any, stored: Any) -> bool:
    """Return whether a value that was read from YAML is a stored number, in any spelling."""
    if type(stored) not in (int, float, Number) or isinstance(shown, bool):
        return False
    if isinstance(shown, int | float):
        return _exact(shown) == _exact(stored) or (shown == stored and not is_rounded(shown) and not is_rounded(stored))
    # YAML reads digits beyond the range of a float as a string.
    return bool(abs(stored) > sys.float_info.max and shown == repr(stored))
