"""Users' text in the commands that raftkv suggests."""

import os
import shlex


class Operand:
    """A word that a program must not take for a flag, such as a key, a name or a path."""

    def __init__(self, value: str | bytes | os.PathLike[str]) -> None:
        self.text = os.fsdecode(value)


def command(*words: str | bytes | int | os.PathLike[str] | Operand) -> str:
    r"""Return a line for a POSIX shell that runs exactly these words, and that is safe to print.

    If an `Operand` begins with a hyphen, all of them move to the end, after `--`. So mark each positional argument that
    follows one, and append no flag to the result. A placeholder in capitals, such as FILE, needs no quotes.

    >>> print(command("raftctl", "get", b"/a b/$(id)", "--rev", 7))
    raftctl get '/a b/$(id)' --rev 7
    >>> print(command("raftctl", "get", b"it's\n\xff"))
    raftctl get $'it\047s\012\377'
    >>> print(command("raftctl", "revert", Operand("-k"), "--deleted"))
    raftctl revert --deleted -- -k
    """
    operands = [word for word in words if isinstance(word, Operand)]
    if any(one.text.startswith("-") for one in operands):
        words = (*(word for word in words if not isinstance(word, Operand)), "--", *operands)
    texts = (one.text if isinstance(one, Operand) else str(one) if isinstance(one, int) else one for one in words)
    return " ".join(_word(os.fsdecode(text)) for text in texts)


def _word(text: str) -> str:
    if text.isprintable():
        quoted = shlex.quote(text)
        # zsh replaces =NAME with the path of that program.
        return f"'{text}'" if quoted.startswith("=") else quoted
    # POSIX leaves open where a hexadecimal escape ends, but an octal one has at most three digits.
    parts = (one if one.isprintable() and one not in "\\'!" else _octal(one) for one in text)
    return f"$'{''.join(parts)}'"


def _octal(character: str) -> str:
    return "".join(f"\\{byte:03o}" for byte in os.fsencode(character))
