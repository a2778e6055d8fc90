"""JSON values as lines that a diff can compare."""

import json
import re
from operator import itemgetter

_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[][{},:]|[^][{},:\s]+')
MAX_JSON_DEPTH = 64
"""Maximum nesting of JSON that is formatted. Indentation multiplies the size of a value."""
MAX_JSON_LINES = 200_000
"""Maximum number of lines of formatted JSON."""


def formatted_json(value: bytes) -> str | None:
    """Return JSON with one field or element per line, or None for any other value, and past the limits.

    Only the space between tokens changes. Parsing and encoding it again would round numbers and drop repeated names.
    """
    try:
        json.loads(text := value.decode())
    except ValueError, RecursionError:
        return None
    pieces, depth, lines = [], 0, 1
    for token in map(itemgetter(0), _JSON_TOKEN.finditer(text)):
        depth += (token in ("{", "[")) - (token in ("}", "]"))
        lines += token in ("{", "[", ",", "}", "]")
        if depth > MAX_JSON_DEPTH or lines > MAX_JSON_LINES:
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
