"""Single values in the flags and variables of a member and its clients: whole numbers, and text on one line."""

import re

# These are compiled on first use, which most starts of raftctl do not reach.
_INTEGER = "[+-]?(?:0x(?:_?[0-9a-f])+|0b(?:_?[01])+|0o(?:_?[0-7])+|(0)(?:_?[0-7])*|[1-9](?:_?[0-9])*)"
_CONTROL = "[\0-\x1f\x7f-\x9f\u2028\u2029\ufeff]"
_CAUSES = {
    "\r": "remove it, or save the file that it comes from with LF instead of CRLF",
    "\n": "remove it (in YAML, a block ends with one unless it begins with >- or |-)",
    "\ufeff": "remove it, or save the file that it comes from as UTF-8 without a BOM",
    "\0": "save the file that it comes from in the encoding UTF-8",
}
_MAX_INTEGER_LENGTH = 200


class ControlCharacter(ValueError):
    """A name, path, token or URL has a control character, a line separator or a BOM."""


def parse_integer(text: str) -> int:
    """Return a whole number as Go's flags read it (`strconv.ParseInt` with base 0). The caller checks its range.

    >>> [parse_integer(text) for text in ("-12", "1_000", "0x1F", "0b11", "0o17", "017")]
    [-12, 1000, 31, 3, 15, 15]

    Raises:
        ValueError: the text is not such a number.
    """
    # int() alone would accept whitespace and the digits of other scripts, and refuse octal numbers without 0o.
    if len(text) > _MAX_INTEGER_LENGTH or not (found := re.fullmatch(_INTEGER, text.lower())):
        raise ValueError(f"{text[:_MAX_INTEGER_LENGTH]!r} is not a number")
    return int(text, 8 if found[1] else 0)


def without_controls(text: str) -> str:
    """Return a name, path, token or URL unchanged.

    Raises:
        ControlCharacter: it has one. The message repeats only that character, because the text may be a secret.
    """
    if not text.isprintable() and (found := re.search(_CONTROL, text)):
        place = "its end" if found.end() == len(text) else f"position {found.end()}"
        remedy = _CAUSES.get(found[0], "remove it")
        raise ControlCharacter(f"the value has the control character {found[0]!r} at {place}: {remedy}")
    return text
