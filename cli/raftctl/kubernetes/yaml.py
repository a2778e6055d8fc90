"""Reads YAML as Kubernetes does, and writes it as kubectl does.

Kubernetes uses go-yaml v2. Like PyYAML it follows YAML 1.1, in which a plain `no` is a boolean, but the two disagree
about other plain scalars and about the order of keys. docs/guides/kubernetes.md lists where the output differs from
kubectl's.
"""

import functools
import math
import re
from typing import Any

import yaml
from yaml.representer import SafeRepresenter

try:
    from yaml import CSafeDumper as FastestSafeDumper
except ImportError:  # PyYAML was built without libyaml.
    from yaml import SafeDumper as FastestSafeDumper  # type: ignore[assignment]

_CONSTANTS = {".nan": math.nan, ".NaN": math.nan, ".NAN": math.nan} | {
    form: value
    for value, words in (
        (True, ("y", "yes", "true", "on")),
        (False, ("n", "no", "false", "off")),
        (None, ("~", "null")),
        (math.inf, (".inf", "+.inf")),
        (-math.inf, ("-.inf",)),
    )
    for word in words
    for form in (word, word.title(), word.upper())
}
"""Plain text that YAML 1.1 does not read as a string."""

_ESCAPED = re.compile(r"[\x85\u2028\u2029\U00010000-\U0010ffff]")
"""Characters that PyYAML might not escape: line breaks that a parser could change, and emoji, which kubectl escapes."""
_SURROGATE = re.compile(r"[\ud800-\udfff]")
"""Half of a surrogate pair. JSON can contain one, but YAML cannot. Kubernetes reads it as U+FFFD."""

_INTEGERS = (
    (re.compile("[+-]?0[0-7]+"), 8),
    (re.compile("[+-]?0([xX][0-9a-fA-F]+|[bB][01]+|[oO][0-7]+)"), 0),
    (re.compile("[+-]?[0-9]{1,20}"), 10),
)
_FLOAT = re.compile(r"[+-]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][+-]?[0-9]+)?")
_TIME = re.compile(r"[0-9]{4}(-[0-9]{1,2}){2}([Tt ][0-9:.,+Z -]+)?|[+-]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?")
"""Text that a parser of YAML 1.1 may read as a date, or as a number in base 60."""


class _Representer(SafeRepresenter):
    """Chooses the quotes, the numbers and the order of keys as kubectl does."""

    def ignore_aliases(self, data: Any) -> bool:
        return True

    def represent_str(self, data: str) -> yaml.ScalarNode:
        # PyYAML adds quotes or escapes if the style that we ask for cannot express the text.
        style = None
        if not data or _ESCAPED.search(data):
            style = '"'
        elif "\n" in data:
            style = "|"
        elif data in _CONSTANTS or _parse_number(data) is not None or _TIME.fullmatch(data):
            style = '"'
        return self.represent_scalar("tag:yaml.org,2002:str", _SURROGATE.sub("\ufffd", data), style)

    def represent_float(self, data: float) -> yaml.ScalarNode:
        whole = data.is_integer() and -(2**63) <= data < 2**64
        return self.represent_int(int(data)) if whole else super().represent_float(data)

    def represent_sorted(self, data: dict[str, Any]) -> yaml.MappingNode:
        return self.represent_mapping("tag:yaml.org,2002:map", [(key, data[key]) for key in sorted(data, key=_ORDER)])


_Representer.add_representer(str, _Representer.represent_str)
_Representer.add_representer(float, _Representer.represent_float)
_Representer.add_representer(dict, _Representer.represent_sorted)


class _Dumper(_Representer, FastestSafeDumper):
    """Writes with libyaml, of which go-yaml is a port, or in Python if PyYAML was built without it."""


def dump(value: Any) -> str:
    """Return a JSON value, or bytes, as a YAML document without the markers of its start and end."""
    text = yaml.dump(value, Dumper=_Dumper, allow_unicode=True)
    # Remove the end-of-document marker that PyYAML adds after some scalars. It would cut short a list that is printed
    # item by item.
    return text.removesuffix("...\n") if text.endswith("\n...\n") else text


def load(document: bytes) -> Any:
    """Return the JSON value of a YAML document, read as Kubernetes reads it.

    Raises:
        yaml.YAMLError: the document is not YAML, or a mapping has a key twice.
    """
    return yaml.load(document, _Loader)


class _Loader(yaml.SafeLoader):
    """PyYAML, but with the plain scalars of go-yaml: 1e3 is a number, and times are strings."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        found = {}
        for key, value in node.value:
            if not isinstance(key.value, str) or key.value in found:
                raise yaml.MarkedYAMLError(
                    problem="a key occurs twice, or is not a string", problem_mark=key.start_mark
                )
            found[key.value] = self.construct_object(value, deep=True)
        return found

    def construct_plain(self, node: yaml.ScalarNode) -> Any:
        text = node.value
        if not text or text in _CONSTANTS:
            return _CONSTANTS.get(text)
        number = _parse_number(text)
        return text if number is None else number


_PLAIN_TAG = "tag:raftkv,2026:plain"
_Loader.yaml_implicit_resolvers = {None: [(_PLAIN_TAG, re.compile(""))]}
_Loader.add_constructor(_PLAIN_TAG, _Loader.construct_plain)


def _compare(left: str, right: str) -> int:
    """Compare keys: letters come after everything else, and numbers inside keys by their value."""
    for at, (one, other) in enumerate(zip(left, right, strict=False)):
        if one == other:
            continue
        if one.isalpha() or other.isalpha():
            if one.isalpha() and other.isalpha():
                return -1 if one < other else 1
            return -1 if other.isalpha() else 1
        # A zero after a nonzero digit is significant, so prefix both remainders with 1 to keep it from being read as a
        # leading zero. 10 comes before 100, and 1 before 01.
        start = 0
        if "0" in (one, other):
            before = at
            while before and left[before - 1].isdecimal():
                before -= 1
            start = 1 if left[before:at].strip("0") else 0
        numbers = [_leading_number(key[at:], start) for key in (left, right)]
        if numbers[0] != numbers[1]:
            return -1 if numbers[0] < numbers[1] else 1
        return -1 if one < other else 1
    return len(left) - len(right)


def _leading_number(text: str, value: int) -> tuple[int, int]:
    """Return the number at the start of `text`, preceded by the digit `value`, and its length."""
    length = 0
    while length < len(text) and text[length].isdecimal():
        value = value * 10 + ord(text[length]) - ord("0")
        length += 1
    # Wrap around as go-yaml's signed 64-bit integer does.
    return (value + 2**63) % 2**64 - 2**63, length


_ORDER = functools.cmp_to_key(_compare)


def _parse_number(text: str) -> int | float | None:
    """Return the number that go-yaml reads; None: the text is not a number."""
    if text[0] not in "+-.0123456789":
        return None
    digits = re.sub("(?<=[0-9])_(?=[0-9])", "", text) if text[0] == "." else text.replace("_", "")
    # go-yaml also accepts a sign after the prefix of a binary number.
    digits = re.sub("^0b([+-])", r"\g<1>0b", digits)
    for pattern, base in _INTEGERS:
        if pattern.fullmatch(digits) and -(2**63) <= (integer := int(digits, base)) < 2**64:
            return integer
    return number if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)) else None
