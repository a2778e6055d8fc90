"""JSON values as lines that a diff can compare."""

import json
import re

_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[][{},:]|[^][{},:\s]+')
_MAX_JSON_DEPTH = 64
"""Maximum nesting of JSON that is formatted. Indentation multiplies the size of a value."""


def formatted_json(value: bytes) -> str | None:
    """Return JSON with one field or element per line, or None for any other value.

    Only the space between tokens changes. Parsing and encoding it again would round numbers and drop repeated names.
    """
    try:
        json.loads(text := value.decode())
    except (ValueError, RecursionError):
        return None
    pieces, depth = [], 0
    for token in _JSON_TOKEN.findall(text):
        depth += (token in ("{", "[")) - (token in ("}", "]"))
        if depth > _MAX_JSON_DEPTH:
            return None
        if token in ("{", "[", ","):
            pieces += [token, "\n", "  " * depth]
        elif token in ("}", "]"):
            pieces += ["\n", "  " * depth, token]
        elif token[0] in "{[":
            pieces.append(token[0] + token[-1])
        else:
            pieces.append(": " if token == ":" else token)
    return "".join(pieces)
