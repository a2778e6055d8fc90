"""Reads YAML and JSON as etcd and kubectl do, but refuses what they would drop.

Both use go-yaml v2, which is a port of libyaml. The tree is built here from libyaml's events, because PyYAML's composer
recurses without a limit, and its scalars and merge keys differ from go-yaml's.

Errors quote nothing of a document, which may hold secrets.
"""

import base64
import codecs
import json
import math
import os
import re
from collections.abc import Callable
from itertools import islice
from typing import Any, NoReturn

import yaml

from raftkv.system.text import InputError, read_bytes

MAX_BYTES = 16 << 20
"""Maximum size of a document."""
MAX_CHARACTERS = 4 << 20
"""Maximum text in keys and values, after aliases are expanded. The API server of Kubernetes accepts 3 MiB."""
MAX_VALUES = 300_000
"""Maximum number of keys and values, after aliases are expanded."""
MAX_DEPTH = 150
"""Maximum nesting of mappings and lists."""
MAX_DIRECTIVES = 1_000
"""Maximum number of %TAG directives. libyaml compares each with all earlier ones."""

CONSTANTS = {"": None, ".nan": math.nan, ".NaN": math.nan, ".NAN": math.nan} | {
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

_INTEGERS = (
    (re.compile("[+-]?0[0-7]+"), 8),
    (re.compile("[+-]?0([xX][0-9a-fA-F]+|[bB][01]+|[oO][0-7]+)"), 0),
    (re.compile("[+-]?[0-9]{1,20}"), 10),
)
_FLOAT = re.compile(r"[+-]?(?:\.[0-9]+|[0-9]++(?:\.[0-9]*)?)(?:[eE][+-]?[0-9]+)?")
_LOOSE_UNDERSCORE = re.compile("(?<![0-9])_|_(?![0-9])")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_JSON_START = re.compile(r"[ \t\r\n]*+(?=\{)")
_JSON_VALUE = re.compile(r""""(?:[^"\\]++|\\.)*+"?|[\[{]|[^\s,:\]}][^,:\]}"\[{]*+""")
"""A string, the start of a collection, or any other value."""
_DIRECTIVE = re.compile(rb"%\0?T\0?A\0?G\0?[ \t]")
_TAG = "tag:yaml.org,2002:"
_COLLECTION_TAGS = (None, "!", *(_TAG + name for name in ("map", "omap", "pairs", "seq", "set")))
_TAGGED_TYPES = {"null": (type(None),), "bool": (bool,), "int": (int,), "float": (int, float), "timestamp": (str,)}

_SECOND_DOCUMENT = "a second document begins: give each document its own file"
_TOO_DEEP = f"it is nested deeper than the limit of {MAX_DEPTH} levels: flatten it"
_TOO_MANY = (
    f"it exceeds the limit of {MAX_VALUES:,} keys and values, or of {MAX_CHARACTERS:,} characters in them, with its "
    "aliases expanded: make it smaller"
)


class Node:
    """A value of a document, and where it stands."""

    __slots__ = ("line", "text", "value")

    def __init__(self, value: Any, text: str, line: int) -> None:
        self.value = value
        """A `dict[str, Node]`, a `list[Node]`, or a scalar as go-yaml reads it: str, int, float, bool or None."""
        self.text = text
        """A scalar as it was written, without quotes and escapes. Empty for a mapping or a list."""
        self.line = line
        """Number of its first line, or that of its key. 0 in JSON, whose parser reports no lines."""

    def plain(self, *, typed: bool = True) -> Any:
        """Return it as a value of JSON. Without `typed`, each scalar is its text."""
        if isinstance(self.value, dict):
            return {key: node.plain(typed=typed) for key, node in self.value.items()}
        if isinstance(self.value, list):
            return [node.plain(typed=typed) for node in self.value]
        if not typed:
            return self.text
        # Go writes a whole number to JSON without a fraction, so 1e3 is valid where an integer is needed.
        is_whole = isinstance(self.value, float) and self.value.is_integer() and abs(self.value) < 2**63
        return int(self.value) if is_whole else self.value


def read_file(path: str | os.PathLike[str], source: str, limit: int = MAX_BYTES) -> bytes:
    """Return the bytes of a file, for `parse`.

    Raises:
        OSError: it cannot be read.
        InputError: it is larger than `limit`.
    """
    with open(path, "rb") as file:
        return read_bytes(file, source, limit)


def parse(data: bytes, source: str) -> Node:
    r"""Return the one document in `data` that is not empty, or a node with the value None. `source` names it in errors.

    >>> parse(b"a: &x {p:\t1e3}\nb:\n  <<: *x\n  q: no\n---\n", "f").plain()
    {'a': {'p': 1000}, 'b': {'p': 1000, 'q': False}}

    Raises:
        InputError: it is not YAML, it is past a limit, or a part of it would be lost.
    """
    try:
        if len(data) > MAX_BYTES:
            raise _Refusal(f"it is longer than the limit of {MAX_BYTES:,} bytes: make it smaller")
        return _parse_json(data) or _parse_yaml(data)
    except _Refusal as refusal:
        problem, line = refusal.problem, refusal.line
    raise InputError(f"{source}, line {line}: {problem}" if line else f"{source}: {problem}")


def encoding(data: bytes) -> str:
    """Return the encoding in which libyaml reads a document."""
    return {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}.get(data[:2], "utf-8")


def parse_number(text: str) -> int | float | None:
    """Return the number that go-yaml reads; None: the text is not a number."""
    if text[:1] not in "+-.0123456789" or (text[:1] == "." and _LOOSE_UNDERSCORE.search(text)):
        return None
    digits = text.replace("_", "")
    # go-yaml also accepts a sign after the prefix of a binary number.
    if digits.startswith(("0b+", "0b-")):
        digits = f"{digits[2]}0b{digits[3:]}"
    for pattern, base in _INTEGERS:
        if pattern.fullmatch(digits) and -(2**63) <= (integer := int(digits, base)) < 2**64:
            return integer
    return number if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)) else None


def without_surrogates(text: str) -> str:
    """Replace each half of a surrogate pair by U+FFFD, as Go does. JSON can contain one, but YAML cannot."""
    return text if text.isascii() else _SURROGATE.sub("\ufffd", text)


class _Refusal(Exception):
    def __init__(self, problem: str, line: int = 0) -> None:
        self.problem, self.line = problem, line


def _parse_json(data: bytes) -> Node | None:
    """Return a JSON object, or None to leave the document to libyaml, whose errors have a line."""
    decoder = json.JSONDecoder(
        object_pairs_hook=tuple, parse_int=_json_number, parse_float=_json_number, parse_constant=_json_number
    )
    try:
        text = data.decode(encoding(data)).removeprefix("\ufeff")
        if not (start := _JSON_START.match(text)):
            return None
        # The JSON parser cannot be stopped at a limit, so the values are counted first.
        sizes = [one.end() - one.start() for one in islice(_JSON_VALUE.finditer(text), MAX_VALUES + 1)]
        if len(sizes) > MAX_VALUES or sum(sizes) > MAX_CHARACTERS:
            raise _Refusal(_TOO_MANY)
        found, end = decoder.raw_decode(text, start.end())
        node = _json_node(found, 1)
    except ValueError, RecursionError:
        return None
    # Comments and empty documents may follow. The line breaks keep the numbers of their lines.
    if rest := text[end:].rstrip():
        second = _parse_yaml(("\n" * text.count("\n", 0, end) + rest).encode())
        if second.value is not None:
            raise _Refusal(_SECOND_DOCUMENT, second.line)
    return node


def _json_number(text: str) -> Node:
    if (number := parse_number(text)) is None:
        raise _Refusal("a number is infinite or NaN: quote it")
    return Node(number, text, 0)


def _json_node(value: Any, depth: int) -> Node:
    if isinstance(value, Node):
        return value
    if isinstance(value, str):
        return Node(text := without_surrogates(value), text, 0)
    if not isinstance(value, tuple | list):
        return Node(value, json.dumps(value), 0)
    if depth > MAX_DEPTH:
        raise _Refusal(_TOO_DEEP)
    if isinstance(value, list):
        return Node([_json_node(item, depth + 1) for item in value], "", 0)
    mapping = {without_surrogates(key): _json_node(item, depth + 1) for key, item in value}
    if len(mapping) < len(value):
        raise ValueError("a key occurs twice")
    return Node(mapping, "", 0)


def _parse_yaml(data: bytes) -> Node:
    if any(islice(_DIRECTIVE.finditer(data), MAX_DIRECTIVES, None)):
        raise _Refusal(f"it has more than the limit of {MAX_DIRECTIVES:,} %TAG directives: remove them")
    try:
        return _Composer(yaml.CSafeLoader(data).get_event).stream()
    except yaml.reader.ReaderError as error:
        remedy = "save it as UTF-8, without control characters"
        raise _Refusal(f"byte {error.position + 1} is not text ({error.reason}): {remedy}") from None
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        # libyaml looks ahead, so it can reach its own limit first.
        if "nesting" in str(error.problem):
            raise _Refusal(_TOO_DEEP, line) from None
        start = error.context_mark.line + 1 if error.context_mark else line
        context = f" {error.context} from line {start}" if start != line else ""
        remedy = "check the quotes and brackets, and indent with spaces"
        raise _Refusal(f"not YAML ({error.problem}{context}): {remedy}", line) from None


class _Composer:
    """Builds nodes from events. Aliases and merges share nodes, but count as copies towards the limits."""

    def __init__(self, next_event: Callable[[], Any]) -> None:
        self._next = next_event
        self._anchors: dict[str, tuple[Node, int, int, int] | None] = {}
        """Each anchor's node, with its values, characters and height. None until the node is complete."""
        self._values = 0
        self._characters = 0
        self._deepest = 0

    def stream(self) -> Node:
        found = Node(None, "", 1)
        self._next()
        while isinstance(self._next(), yaml.DocumentStartEvent):
            self._anchors.clear()
            node = self._node(self._next(), 0)
            if node.value is not None:
                if found.value is not None:
                    raise _Refusal(_SECOND_DOCUMENT, node.line)
                found = node
            self._next()
        return found

    def _node(self, event: Any, depth: int) -> Node:
        """Return the node that begins with `event`, inside of `depth` collections."""
        line = event.start_mark.line + 1
        if event.anchor is None:
            return self._content(event, depth, line)
        if isinstance(event, yaml.AliasEvent):
            return self._alias(event.anchor, depth, line)
        values, characters, deepest = self._values, self._characters, self._deepest
        self._anchors[event.anchor], self._deepest = None, depth
        node = self._content(event, depth, line)
        # An inner anchor of the same name is the later one.
        if self._anchors[event.anchor] is None:
            sizes = self._values - values, self._characters - characters, self._deepest - depth
            self._anchors[event.anchor] = node, *sizes
        self._deepest = max(deepest, self._deepest)
        return node

    def _alias(self, name: str, depth: int, line: int) -> Node:
        if name not in self._anchors:
            raise _Refusal("an alias has no anchor: define the anchor first, or quote text that begins with *", line)
        if (anchor := self._anchors[name]) is None:
            raise _Refusal("an alias is inside of its own anchor: remove it", line)
        node, values, characters, height = anchor
        self._count(values, characters, depth + height, line)
        return Node(node.value, node.text, line)

    def _count(self, values: int, characters: int, depth: int, line: int) -> None:
        self._values += values
        self._characters += characters
        if self._values > MAX_VALUES or self._characters > MAX_CHARACTERS:
            raise _Refusal(_TOO_MANY, line)
        if depth > self._deepest:
            self._deepest = depth
            if depth > MAX_DEPTH:
                raise _Refusal(_TOO_DEEP, line)

    def _content(self, event: Any, depth: int, line: int) -> Node:
        if isinstance(event, yaml.ScalarEvent):
            text = event.value
            self._count(1, len(text), depth, line)
            if event.tag:
                return _tagged(event.tag.removeprefix(_TAG), text, line)
            return Node(text if event.style else _plain_value(text), text, line)
        self._count(1, 0, depth + 1, line)
        if event.tag not in _COLLECTION_TAGS:
            _refuse_tag(line)
        if isinstance(event, yaml.MappingStartEvent):
            return Node(self._mapping(depth + 1), "", line)
        items = []
        while not isinstance(event := self._next(), yaml.SequenceEndEvent):
            items.append(self._node(event, depth + 1))
        return Node(items, "", line)

    def _mapping(self, depth: int) -> dict[str, Node]:
        own: dict[str, Node] = {}
        merged: dict[str, Node] = {}
        while not isinstance(event := self._next(), yaml.MappingEndEvent):
            key = self._node(event, depth)
            node = self._node(self._next(), depth)
            node.line = key.line
            if (
                key.text == "<<"
                and isinstance(event, yaml.ScalarEvent)
                and (event.implicit[0] or event.tag == _TAG + "merge")
            ):
                added = _merged(node)
                self._count(len(added), 0, depth, key.line)
                # go-yaml lets a merge replace the keys before it, and the specification of YAML does not.
                if any(_differ(own.get(name) or merged.get(name), one) for name, one in added.items()):
                    raise _Refusal("<< would replace a key before it: use one <<, as the first key", key.line)
                merged |= added
            elif _differ(own.get(name := _key_name(key)), node):
                raise _Refusal(f"a key occurs twice, first in line {own[name].line}: remove one", key.line)
            else:
                own[name] = node
        return merged | own if merged else own


def _key_name(key: Node) -> str:
    """Return a key as a string. As in kubectl, `on` becomes `true`, and 0x10 becomes 16."""
    if isinstance(key.value, str | int):
        return key.value if isinstance(key.value, str) else json.dumps(key.value)
    # kubectl would drop digits of other numbers, such as 1.10.
    if isinstance(key.value, float) and f"{key.value:g}" == key.text:
        return key.text
    raise _Refusal("a key is not a string: quote it", key.line)


def _merged(node: Node) -> dict[str, Node]:
    """Return the entries that `<<` adds. Of several mappings, the first has precedence."""
    parts = node.value if isinstance(node.value, list) else [node]
    if not all(isinstance(part.value, dict) for part in parts):
        raise _Refusal("<< needs a mapping or a list of mappings: quote it if it is an ordinary key", node.line)
    return {key: one for part in reversed(parts) for key, one in part.value.items()}


def _differ(earlier: Node | None, later: Node) -> bool:
    # As text, because True equals 1.
    return earlier is not None and repr(earlier.plain()) != repr(later.plain())


def _plain_value(text: str) -> Any:
    if text in CONSTANTS:
        return CONSTANTS[text]
    number = parse_number(text)
    return text if number is None else number


def _tagged(tag: str, text: str, line: int) -> Node:
    if tag in ("str", "merge", "!"):
        return Node(text, text, line)
    if tag == "binary":
        try:
            text = base64.b64decode(text.replace("\n", ""), validate=True).decode()
        except ValueError:
            raise _Refusal("a !!binary value is not UTF-8 text in base64: remove the tag", line) from None
        return Node(text, text, line)
    if tag not in _TAGGED_TYPES:
        _refuse_tag(line)
    if type(value := _plain_value(text)) not in _TAGGED_TYPES[tag]:
        raise _Refusal(f"a value is not a !!{tag}: remove the tag", line)
    return Node(float(value) if tag == "float" else value, text, line)


def _refuse_tag(line: int) -> NoReturn:
    raise _Refusal("a tag is unknown: remove it, or quote text that begins with !", line)
