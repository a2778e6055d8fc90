"""Quantities such as 100m, 1.5Gi and 2e3, in the form in which Kubernetes prints them.

A quantity is a multiple of 1n (10⁻⁹). It is printed without a fraction, with the largest suffix that allows this.
"""

import functools
import re
from fractions import Fraction

_DECIMAL = {"n": -9, "u": -6, "m": -3, "": 0, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18}
_BINARY = {"Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}
_DECIMAL_SUFFIXES = {exponent: suffix for suffix, exponent in _DECIMAL.items()}
_BINARY_SUFFIXES = {exponent: suffix for suffix, exponent in _BINARY.items()}

_FORM = re.compile(r"([+-]?)([0-9]*)(?:\.([0-9]*))?((?:[eEinumkKMGTP]+[+-]?[0-9]*)?)")
_EXPONENT = re.compile(r"[eE][+-]?[0-9]+")
_MAX_EXPONENT = 1000
_MAX_BINARY = 2**63 - 1


@functools.lru_cache(maxsize=4096)
def canonical(text: str) -> str:
    """Return a quantity as Kubernetes prints it after reading `text`.

    >>> [canonical(text) for text in ("0.5", "1000m", "1.5Gi", "1024Ki", "1e3", "2500")]
    ['500m', '1', '1536Mi', '1Mi', '1e3', '2500']

    Raises:
        ValueError: `text` is not a quantity.
    """
    match = _FORM.fullmatch(text)
    if match is None or not text:
        raise ValueError(f"{text!r:.200} is not a quantity such as 100m or 1Gi")
    sign, whole, fraction, suffix = match.groups("")
    whole = whole.lstrip("0") or "0"
    digits = whole + fraction
    if suffix in _BINARY:
        # Mirror the fast path of Kubernetes' parser, which keeps the text of a short whole number that is not a
        # multiple of 8.
        room = 14 - len(whole) - _BINARY[suffix] * 3 // 10
        if not fraction and room >= 0 and int(digits) & 7:
            return text
        return _binary(sign, Fraction(int(digits) << _BINARY[suffix], 10 ** len(fraction)))
    if suffix in _DECIMAL:
        exponent = _DECIMAL[suffix]
    elif _EXPONENT.fullmatch(suffix):
        exponent = int(suffix[1:])
    else:
        raise ValueError(f"{text!r:.200} is not a quantity: unknown suffix {suffix!r:.200}")
    if abs(exponent) > _MAX_EXPONENT:
        raise ValueError(f"{text!r:.200} is not a quantity: the exponent is beyond ±{_MAX_EXPONENT}")
    scale = exponent - len(fraction)
    short = len(digits) <= 18 and scale >= -9
    if short and scale % 3 == 0 and not digits.endswith("000") and digits[0] != "0":
        return text
    return _decimal(sign, int(digits) * Fraction(10) ** scale, exponential=suffix not in _DECIMAL)


def _binary(sign: str, amount: Fraction) -> str:
    amount = min(_nanos(amount), Fraction(_MAX_BINARY))
    if amount < 1024 or amount.denominator != 1:
        return _decimal(sign, amount, exponential=False)
    number, exponent = amount.numerator, 0
    while number >= 1024 and number % 1024 == 0:
        number, exponent = number // 1024, exponent + 10
    return f"{_minus(sign)}{number}{_BINARY_SUFFIXES.get(exponent, '')}"


def _decimal(sign: str, amount: Fraction, *, exponential: bool) -> str:
    number, exponent = int(_nanos(amount) * 10**9), -9
    if not number:
        return "0"
    zeros = len(digits := str(number)) - len(digits.rstrip("0"))
    number, exponent = number // 10**zeros, exponent + zeros
    while exponent % 3:
        number, exponent = number * 10, exponent - 1
    suffix = _DECIMAL_SUFFIXES.get(exponent, "")
    if exponential and exponent:
        suffix = f"e{exponent}"
    return f"{_minus(sign)}{number}{suffix}"


def _nanos(amount: Fraction) -> Fraction:
    """The amount, rounded up to a multiple of 10⁻⁹."""
    return Fraction(-(-amount * 10**9 // 1), 10**9)


def _minus(sign: str) -> str:
    return "-" if sign == "-" else ""
