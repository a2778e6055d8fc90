"""Reads objects and writes YAML as kubectl does.

Kubernetes uses go-yaml v2. Like PyYAML it follows YAML 1.1, in which a plain `no` is a boolean, but the two disagree
about other plain scalars and about the order of keys. The output differs from kubectl's in the notation of very small
or large floats, in the quotes of a few strings such as `<<`, and in keeping all digits of a number.
"""

import functools
import io
import re
from collections import deque
from collections.abc import Callable
from typing import Any

import yaml
from yaml.representer import SafeRepresenter
from yaml.resolver import Resolver

from raftctl.kubernetes.numbers import Number, is_rounded
from raftkv.system.yaml_reader import (
    CONSTANTS,
    MAX_BYTES,
    Node,
    encoding,
    parse,
    parse_number,
    without_surrogates,
)

_ESCAPED = re.compile(r"[\x85\u2028\u2029\U00010000-\U0010ffff]")
"""Characters that PyYAML might not escape: line breaks that a parser could change, and emoji, which kubectl escapes."""
_JSON_NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_DIGITS = re.compile(r"\d+")
_TIME = re.compile(r"[0-9]{4}(-[0-9]{1,2}){2}([Tt ][0-9:.,+Z -]+)?|[+-]?[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?")
"""Text that a parser of YAML 1.1 may read as a date, or as a number in base 60."""

_USUAL = re.compile(
    r"[a-zA-Z][-a-zA-Z0-9./:]{5,}|[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
    r"|(?P<quoted>[0-9]{1,18}|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+Z)"
)
"""A shortcut for the strings that differ in every object: names and UIDs are plain, and revisions and times quoted."""

_CACHE_BYTES = 4 << 20
_ENTRY_BYTES = 300
"""Approximate memory of a cached event, without its text."""
_STRING_TAG = "tag:yaml.org,2002:str"
_MAPPING_START, _MAPPING_END = yaml.MappingStartEvent(None, None, True, flow_style=False), yaml.MappingEndEvent()
_SEQUENCE_START, _SEQUENCE_END = yaml.SequenceStartEvent(None, None, True, flow_style=False), yaml.SequenceEndEvent()
_EMPTY: dict[str, Any] = {}
_START = yaml.StreamStartEvent(), yaml.DocumentStartEvent()
_END = yaml.DocumentEndEvent(), yaml.StreamEndEvent()
_REPRESENTER, _RESOLVER = SafeRepresenter(), Resolver()


class _Cache[K, V](dict[K, V]):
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


def _string(text: str) -> yaml.ScalarEvent:
    """Choose the quotes as kubectl does. The emitter adds quotes or escapes if that style cannot express the text."""
    if usual := _USUAL.fullmatch(text):
        return yaml.ScalarEvent(None, None, (True, True), text, style='"' if usual["quoted"] else None)
    style = None
    if not text or _ESCAPED.search(text):
        style = '"'
    elif "\n" in text:
        style = "|"
    elif text in CONSTANTS or parse_number(text) is not None or _TIME.fullmatch(text):
        style = '"'
    text = without_surrogates(text)
    return yaml.ScalarEvent(None, None, (_is_implied(_STRING_TAG, text), True), text, style=style)


def _is_implied(tag: str, text: str) -> bool:
    """Return whether a parser infers the tag from the text without quotes."""
    return bool(tag == _RESOLVER.resolve(yaml.ScalarNode, text, (True, False)))


def _other_scalar(value: Any) -> yaml.ScalarEvent:
    if isinstance(value, float) and value.is_integer() and -(2**63) <= value < 2**64:
        value = int(value)
    node = _REPRESENTER.represent_data(value)
    assert isinstance(node, yaml.ScalarNode)
    implied = _is_implied(node.tag, node.value)
    return yaml.ScalarEvent(None, None if implied else node.tag, (implied, False), node.value, style=node.style)


_strings: _Cache[str, yaml.ScalarEvent] = _Cache(_string, lambda text: _ENTRY_BYTES + len(text))
_orders: _Cache[tuple[str, ...], list[tuple[str, yaml.ScalarEvent]]] = _Cache(
    lambda keys: [(key, _strings[key]) for key in sorted(keys, key=_ORDER)],
    lambda keys: sum(_ENTRY_BYTES + len(key) for key in keys),
)
_small_scalar = functools.lru_cache(maxsize=1024, typed=True)(_other_scalar)


def _add_events(value: Any, events: list[yaml.Event]) -> None:
    if isinstance(value, dict):
        events.append(_MAPPING_START)
        for key, event in _orders[tuple(value)]:
            inner = value[key]
            # Spare the most frequent values a call. The leaves of managed fields are empty mappings.
            if type(inner) is str:
                events += (event, _strings[inner])
            elif inner == _EMPTY:
                events += (event, _MAPPING_START, _MAPPING_END)
            else:
                events.append(event)
                _add_events(inner, events)
        events.append(_MAPPING_END)
    elif isinstance(value, list):
        events.append(_SEQUENCE_START)
        for inner in value:
            _add_events(inner, events)
        events.append(_SEQUENCE_END)
    elif isinstance(value, str):
        events.append(_strings[value])
    elif isinstance(value, Number):
        # kubectl would round it, and an edit would then store the rounded number.
        digits = yaml.ScalarEvent(None, None, (True, False), repr(value))
        events.append(digits if is_rounded(value) else _small_scalar(float(value)))
    else:
        events.append(_other_scalar(value) if isinstance(value, bytes) else _small_scalar(value))


class _Output(io.StringIO):
    """The text of a document. It has a bound, because indentation can make a small value take gigabytes."""

    def __init__(self, events: list[yaml.Event]) -> None:
        super().__init__()
        self._events = events

    @functools.cached_property
    def _limit(self) -> int:
        # An escape has up to ten characters.
        return MAX_BYTES + 10 * sum(len(getattr(event, "value", "")) for event in self._events)

    def write(self, text: str) -> int:
        if self.tell() > MAX_BYTES and self.tell() > self._limit:
            raise RecursionError("the value is nested too deeply for its size")
        return super().write(text)


def dump(value: Any) -> str:
    """Return a JSON value, or bytes, as a YAML document without the markers of its start and end.

    libyaml writes it, of which go-yaml is a port. It gets cached events, because objects repeat most of their names and
    values, and PyYAML's own conversion of them takes several times as long as libyaml.

    Raises:
        RecursionError: the value is nested too deeply.
    """
    events: list[yaml.Event] = [*_START]
    _add_events(value, events)
    events += _END
    stream = _Output(events)
    # This loop runs in C, unlike that of `yaml.emit`.
    deque(map(yaml.CSafeDumper(stream, allow_unicode=True).emit, events), maxlen=0)
    text = stream.getvalue()
    # Remove the end-of-document marker that PyYAML adds after some scalars. It would cut short a list that is printed
    # item by item.
    return text.removesuffix("...\n") if text.endswith("\n...\n") else text


def load(document: bytes, source: str) -> Any:
    """Return the JSON value of a document. `source` names it in errors.

    Raises:
        InputError: the document cannot be read.
    """
    # kubectl ends the last line, which a block of text would otherwise lose in an editor that trims files.
    end = "\n".encode(encoding(document))
    return _value(parse(document if document.endswith(end) else document + end, source))


def _value(node: Node) -> Any:
    """Return `Node.plain`, but with all digits of each number."""
    if isinstance(node.value, dict):
        return {key: _value(inner) for key, inner in node.value.items()}
    if isinstance(node.value, list):
        return list(map(_value, node.value))
    if isinstance(node.value, float) and _JSON_NUMBER.fullmatch(node.text) and is_rounded(number := Number(node.text)):
        return number
    return node.plain()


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
        numbers = [_number_at(key, at, start) for key in (left, right)]
        if numbers[0] != numbers[1]:
            return -1 if numbers[0] < numbers[1] else 1
        return -1 if one < other else 1
    return len(left) - len(right)


def _number_at(text: str, at: int, value: int) -> tuple[int, int]:
    """Return the number that begins at `at`, preceded by the digit `value`, and its length."""
    digits = found[0] if (found := _DIGITS.match(text, at)) else ""
    # Earlier digits make no difference, because 10**64 is a multiple of 2**64.
    for digit in digits[-64:]:
        value = value * 10 + ord(digit) - ord("0")
    # Wrap around as go-yaml's signed 64-bit integer does.
    return (value + 2**63) % 2**64 - 2**63, len(digits)


_ORDER: Callable[[str], Any] = functools.cmp_to_key(_compare)
