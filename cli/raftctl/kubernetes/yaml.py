"""Reads YAML as Kubernetes does, and writes it as kubectl does.

Kubernetes uses go-yaml v2. Like PyYAML it follows YAML 1.1, in which a plain `no` is a boolean, but the two disagree
about other plain scalars and about the order of keys. docs/guides/kubernetes.md lists where the output differs from
kubectl's.
"""

import functools
import io
import math
import re
from collections.abc import Callable
from typing import Any, TypeVar

import yaml
from yaml.representer import SafeRepresenter
from yaml.resolver import Resolver

try:
    from yaml import CSafeDumper as FastestSafeDumper
except ImportError:  # PyYAML was built without libyaml.
    from yaml import SafeDumper as FastestSafeDumper  # type: ignore[assignment]

K = TypeVar("K")
V = TypeVar("V")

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

_CACHE_BYTES = 4 << 20
_ENTRY_BYTES = 300
"""Approximate memory of a cached event, without its text."""
_STRING_TAG = "tag:yaml.org,2002:str"
_MAPPING = yaml.MappingStartEvent(None, None, True, flow_style=False), yaml.MappingEndEvent()
_SEQUENCE = yaml.SequenceStartEvent(None, None, True, flow_style=False), yaml.SequenceEndEvent()
_START = yaml.StreamStartEvent(), yaml.DocumentStartEvent()
_END = yaml.DocumentEndEvent(), yaml.StreamEndEvent()
_REPRESENTER, _RESOLVER = SafeRepresenter(), Resolver()


class _Cache(dict[K, V]):
    """The results of a function, which are all dropped when they exceed `_CACHE_BYTES`. `size` estimates an entry."""

    def __init__(self, compute: Callable[[K], V], size: Callable[[K], int]) -> None:
        self._compute = compute
        self._size = size
        self._bytes = 0

    def __missing__(self, key: K) -> V:
        self._bytes += self._size(key)
        if self._bytes > _CACHE_BYTES:
            self.clear()
            self._bytes = self._size(key)
        value = self[key] = self._compute(key)
        return value


def _event(tag: str, text: str, style: str | None) -> yaml.ScalarEvent:
    """Return the event of a scalar. The emitter omits the tag in the styles from which a parser would infer it."""
    plain = tag == _RESOLVER.resolve(yaml.ScalarNode, text, (True, False))  # type: ignore[no-untyped-call]
    return yaml.ScalarEvent(None, tag, (plain, tag == _STRING_TAG), text, style=style)


def _string(text: str) -> yaml.ScalarEvent:
    """Choose the quotes as kubectl does. The emitter adds quotes or escapes if that style cannot express the text."""
    style = None
    if not text or _ESCAPED.search(text):
        style = '"'
    elif "\n" in text:
        style = "|"
    elif text in _CONSTANTS or _parse_number(text) is not None or _TIME.fullmatch(text):
        style = '"'
    return _event(_STRING_TAG, _SURROGATE.sub("\ufffd", text), style)


def _other_scalar(value: Any) -> yaml.ScalarEvent:
    if isinstance(value, float) and value.is_integer() and -(2**63) <= value < 2**64:
        value = int(value)
    node = _REPRESENTER.represent_data(value)
    assert isinstance(node, yaml.ScalarNode)
    return _event(node.tag, node.value, node.style)


_strings: _Cache[str, yaml.ScalarEvent] = _Cache(_string, lambda text: _ENTRY_BYTES + len(text))
_orders: _Cache[tuple[str, ...], list[tuple[str, yaml.ScalarEvent]]] = _Cache(
    lambda keys: [(key, _strings[key]) for key in sorted(keys, key=_ORDER)],
    lambda keys: sum(_ENTRY_BYTES + len(key) for key in keys),
)
_small_scalar = functools.lru_cache(maxsize=1024, typed=True)(_other_scalar)


def _emit(value: Any, emit: Callable[[yaml.Event], None]) -> None:
    if isinstance(value, dict):
        emit(_MAPPING[0])
        for key, event in _orders[tuple(value)]:
            emit(event)
            inner = value[key]
            if type(inner) is str:
                emit(_strings[inner])
            else:
                _emit(inner, emit)
        emit(_MAPPING[1])
    elif isinstance(value, list):
        emit(_SEQUENCE[0])
        for inner in value:
            _emit(inner, emit)
        emit(_SEQUENCE[1])
    elif isinstance(value, str):
        emit(_strings[value])
    else:
        emit(_other_scalar(value) if isinstance(value, bytes) else _small_scalar(value))


def dump(value: Any) -> str:
    """Return a JSON value, or bytes, as a YAML document without the markers of its start and end.

    libyaml writes it, of which go-yaml is a port. It gets cached events, because objects repeat most of their names and
    values, and PyYAML's own conversion of them takes several times as long as libyaml.
    """
    stream = io.StringIO()
    emit = FastestSafeDumper(stream, allow_unicode=True).emit
    for event in _START:
        emit(event)
    _emit(value, emit)
    for last in _END:
        emit(last)
    text = stream.getvalue()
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


_ORDER: Callable[[str], Any] = functools.cmp_to_key(_compare)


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
