"""Searches output for secrets: those that tests use, and strings that look like one.

The logs of a member are searched when it stops, and its metrics before a test ends. Log records of the test process and
the stderr of raftctl are searched as well. A secret that is found fails the test during its teardown
(tests/conftest.py), because the code that finds one is usually about to stop processes, and must finish that.

Passwords in tests contain one of the marks in `MARKED`, which `Process.client` and the helpers that run raftctl verify.
Some values contain one too. `register` adds random secrets. Tokens, keys and hashes are recognized by their format.
"""

import logging
import re
from collections.abc import Sequence
from itertools import pairwise

MARKED = ("s3cret", "correct horse", "hunter2")
# Each pattern begins with a literal, for which `re` searches fastest.
_SHAPES = [
    re.compile(r"-----BEGIN"),  # private key or certificate
    re.compile(r"eyJ(?<=\beyJ)[\w-]{10,}\.[\w-]+\."),  # JSON Web Token
    re.compile(r"\.(?<=\b[A-Za-z]{16}\.)\d+\b"),  # simple token
    re.compile(r"\$2[aby]\$\d\d\$"),  # password hash
]
MIN_LENGTH = 8
"""Minimum length of a registered secret. Shorter strings also occur by chance."""

_registered: set[str] = set()
_found: list[str] = []


def register(*secrets: str) -> None:
    """Register secrets to search for."""
    for secret in secrets:
        assert len(secret) >= MIN_LENGTH, f"{secret!r} is too short to search for"
        _registered.add(secret)


def check_marked(password: str) -> None:
    """Check that a password would be found."""
    if password and password not in _registered:
        assert any(mark in password for mark in MARKED), (
            f"a password in a test must contain one of {MARKED}: {password}"
        )


def check_markers(arguments: Sequence[str]) -> None:
    """Check that the passwords in the arguments of a command would be found."""
    words = [
        word for argument in arguments for word in (argument.split("=", 1) if argument[:2] == "--" else [argument])
    ]
    for flag, value in pairwise(words):
        if flag in ("--password", "--dest-password"):
            check_marked(value)
        elif flag in ("--user", "--dest-user"):
            check_marked(value.partition(":")[2])


def secret_in(text: str) -> str | None:
    """Return the first line that contains a secret, or None."""
    if not _holds(text):
        return None
    return next((line for line in text.splitlines() if _holds(line)), text)


def _holds(text: str) -> bool:
    return any(map(text.__contains__, (*MARKED, *_registered))) or any(shape.search(text) for shape in _SHAPES)


def search(where: str, text: str) -> None:
    """Search a text and record a secret that it contains, for `check_found`."""
    line = secret_in(text)
    if line is not None:
        _found.append(f"{where}: {line}")


def check_found() -> None:
    """Fail if secrets were found since the last call."""
    found = _found.copy()
    _found.clear()
    assert not found, f"secrets were found in {'; '.join(found)}"


class Listener(logging.Handler):
    """Searches the log records of this process."""

    _format = logging.Formatter()

    def emit(self, record: logging.LogRecord) -> None:
        """Search a record with its fields and its traceback."""
        try:
            text = f"{self._format.format(record)} {getattr(record, 'fields', '')}"
        except TypeError, ValueError:
            # Other handlers report the format error.
            return
        search(f"a log line of {record.name}", text)
