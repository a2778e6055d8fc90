"""Users' text in the commands that raftkv suggests."""

import os
import shlex


def command(*words: "str | bytes | int | os.PathLike[str]") -> str:
    r"""Return a line for a shell that runs exactly these words, and that is safe to print.

    >>> print(command("raftctl", "get", b"/a b/$(id)", "--rev", 7))
    raftctl get '/a b/$(id)' --rev 7
    >>> print(command("raftctl", "get", b"it's\n\xff"))
    raftctl get $'it\047s\012\377'
    """
    return " ".join(_word(str(word) if isinstance(word, int) else os.fsdecode(word)) for word in words)


def _word(text: str) -> str:
    if text.isprintable():
        return shlex.quote(text)
    # POSIX leaves open where a hexadecimal escape ends, but an octal one has at most three digits.
    parts = (one if one.isprintable() and one not in "\\'!" else _octal(one) for one in text)
    return f"$'{''.join(parts)}'"


def _octal(character: str) -> str:
    return "".join(f"\\{byte:03o}" for byte in os.fsencode(character))
