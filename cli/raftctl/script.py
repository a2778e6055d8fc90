"""The lines that `txn` and `watch -i` read. They are split like etcdctl's, but nothing in them is skipped.

Only ASCII white space separates words, and keys and values may have any other bytes. Nothing is sent if text is left
over: after a comparison, as a further argument, next to a closing quote, or after the third part. An unclosed quote is
an error too, and so is a Unicode space such as U+3000 that ends a request's last word.
"""

import contextlib
import re
from collections.abc import Iterator

from raftctl import golang
from raftctl.failure import INVALID_INPUT, Failure
from raftkv.system import terminal
from raftkv.system.text import InputError, decode

MAX_WORDS = 1000
"""Maximum number of words in a line."""
SEPARATORS = " \t\n\f\r"
"""The characters between words: `\\s` in Go's regular expressions."""
_SHOWN_CHARACTERS = 100
"""Number of characters that remain of each end of a long error message."""
# The repetitions are possessive, because the others need memory for each character.
_WORD = re.compile(rf""""(?:[^"\\]++|\\.)*+"|'[^']*+'|[^{SEPARATORS}]++""")
_QUOTE = re.compile("[\"'`]")
_SINGLE_QUOTE = re.compile(r"\B'|'\B")
"""Matches a ' that is not an apostrophe between letters, as in o'brien."""


@contextlib.contextmanager
def numbered(number: int) -> Iterator[None]:
    """Add the number of a line to the failures of a block."""
    try:
        yield
    except Failure as error:
        raise Failure(about(number, str(error)), error.status) from error


def about(number: int, problem: str) -> str:
    """Return a message of one short line, although `problem` may quote any part of the input."""
    if len(problem) > 3 * _SHOWN_CHARACTERS:
        problem = f"{problem[:_SHOWN_CHARACTERS]}...{problem[-_SHOWN_CHARACTERS:]}"
    return f"line {number}: {terminal.one_line(problem)}"


def text_of(line: bytes) -> str:
    """Decode a line. Bytes that are not UTF-8 become surrogate escapes, because keys and values may have them.

    Raises:
        Failure: the line is in UTF-16 or UTF-32.
    """
    try:
        return decode(line, "standard input", any_bytes=True)
    except InputError as error:
        raise Failure(str(error), INVALID_INPUT) from error


def split_words(line: str) -> list[str]:
    """Split a line into words, and remove the quotes around them.

    Raises:
        Failure: a quote is not closed or does not enclose a whole word, an escape is invalid, or the line has more than
            `MAX_WORDS` words.
    """
    if not _QUOTE.search(line) and len(line) <= 2 * MAX_WORDS:
        return _WORD.findall(line)
    words: list[str] = []
    quotes = "\"`'" if "'" in line and _SINGLE_QUOTE.search(line) else '"`'
    open_quotes: set[str] = set()
    for found in _WORD.finditer(line):
        word, quote = found[0], line[found.start()]
        if len(words) == MAX_WORDS:
            raise Failure(f"it has more than {MAX_WORDS:,} words: put a value with spaces in quotes", INVALID_INPUT)
        if quote not in "\"'":
            # Quotes within a word are ordinary characters. Unlike in a shell, `del /"a b"` would delete a range.
            if any(one in word for one in open_quotes):
                raise Failure(
                    f"the quotes up to {word} do not join words: put \" or ' around a whole word", INVALID_INPUT
                )
            open_quotes |= {one for one in quotes if word.count(one) % 2}
            words.append(word)
        elif line[found.end() : found.end() + 1] not in SEPARATORS:
            raise Failure(
                f"text adjoins the closing quote of {word}: add a space, or quote the whole word", INVALID_INPUT
            )
        else:
            words.append(_unquoted(word))
    return words


def _unquoted(word: str) -> str:
    if word[0] == "'":
        if len(word) == 1 or word[-1] != "'":
            raise Failure(f"{word}: the closing quote is missing: add it", INVALID_INPUT)
        return word[1:-1]
    try:
        return golang.scan_quoted(word)[0].decode("utf-8", "surrogateescape")
    except ValueError as error:
        raise Failure(f"{word}: {error}: correct it, or use single quotes around the word", INVALID_INPUT) from error
