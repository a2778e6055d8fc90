"""Types of settings: how the text of a flag, variable or file becomes a value."""

import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from raftkv.protocol.duration import parse_duration
from raftkv.protocol.literals import parse_integer, without_controls
from raftkv.protocol.urls import url_problem
from raftkv.server.config.etcd_flags import FEATURE_GATES

MAX_LENGTH = 128 << 10
"""Maximum number of characters in a setting. Linux has the same limit for an argument or a variable."""

_BOOLEANS = dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True)
_BOOLEANS |= dict.fromkeys(("false", "f", "no", "n", "off", "0", ""), False)


class Given(NamedTuple):
    """The text of a setting. `source` names its origin in errors, unless it is the command line."""

    text: str
    source: str = ""
    items: tuple[str, ...] = ()
    """The parts of `text`, if a file has it as a list."""


class FlagType(NamedTuple):
    """The format of a setting's value.

    `metavar` stands for the value in the help text. `parse` raises ValueError, with a message for the user.
    """

    metavar: str
    parse: Callable[[str], Any]
    spell_number: Callable[[int], str] | None = None
    """Returns the text for a number in a file, or raises ValueError. None: the number counts as text."""
    takes_list: bool = False
    """Whether a list in a file may stand for text with commas."""

    def read(self, given: Given) -> Any:
        """Return the value of a setting.

        Raises:
            ValueError: it is malformed.
        """
        if len(given.text) > MAX_LENGTH:
            raise ValueError(f"the value is longer than the limit of {MAX_LENGTH:,} characters: shorten it")
        return _trimmed(given.items) if given.items and self is COMMON_NAMES else self.parse(given.text)


def integer(minimum: int = 1, maximum: int | None = None, metavar: str = "N") -> FlagType:
    """Return the type of whole numbers within these bounds."""
    bounds = f" of at least {minimum}" if maximum is None else f" from {minimum} to {maximum}"
    inequation = f"x>={minimum}" if maximum is None else f"{minimum}<=x<={maximum}"

    def parse(text: str) -> int:
        try:
            number = parse_integer(text.strip())
        except ValueError as error:
            octal = ", which is octal if it begins with 0" if re.fullmatch("0[0-9]+", text) else ""
            raise ValueError(f"{error}; expected a whole number{bounds}{octal}") from None
        if number < minimum or (maximum is not None and number > maximum):
            raise ValueError(f"{number} is not in the range {inequation}")
        if number >= 1 << 64:
            raise ValueError(f"{number} does not fit in 64 bits")
        return number

    return FlagType(metavar, parse, str)


def duration(plausible: str) -> FlagType:
    """Return the type of durations. In a file, a number without a unit is in nanoseconds, as etcd writes them.

    Such a number is refused if it is above 0 and shorter than `plausible`, because then it was meant in another unit.
    """

    def spell_number(number: int) -> str:
        if 0 < number / 1e9 < parse_duration(plausible):
            raise ValueError(
                f"{number} has no unit, so it means {number} nanoseconds, which is less than {plausible}: add a unit, "
                f"as in {number}ms, {number}s or {number}h"
            )
        return f"{number}ns"

    return FlagType("DURATION", parse_duration, spell_number)


def choice(*choices: str, **aliases: str) -> FlagType:
    """Return a type that accepts only these words. `aliases` maps other accepted words to them."""

    def parse(text: str) -> str:
        word = text if text in choices else aliases.get(text.lower(), text.lower())
        if word not in choices:
            raise ValueError(f"{text!r} is not one of {', '.join(map(repr, choices))}")
        return word

    return FlagType(f"[{'|'.join(choices)}]", parse)


def _boolean(text: str) -> bool:
    try:
        return _BOOLEANS[text.strip().lower() or text]
    except KeyError:
        raise ValueError(f"{text!r} is neither true nor false") from None


def _texts(text: str) -> tuple[str, ...]:
    return _trimmed(text.split(","))


def _trimmed(items: Iterable[str]) -> tuple[str, ...]:
    """Return the items that are not empty. Lists may be spread over lines, so whitespace around an item is no error."""
    return tuple(without_controls(item) for item in map(str.strip, items) if item)


def _origins(text: str) -> tuple[str, ...]:
    origins = _texts(text)
    for origin in origins:
        if not (origin.isascii() and re.fullmatch(r"\*|null|[\w+.-]+://[^\s/?#]*", origin)):
            raise ValueError(f"{origin!r} is not an origin: write SCHEME://HOST[:PORT] in ASCII, without a path, or *")
    return origins


def _retention(text: str) -> str:
    return without_controls(text).removeprefix("+")


def _urls(text: str, *, listen: bool, unix: bool = False) -> tuple[str, ...]:
    urls = tuple(dict.fromkeys(_texts(text)))
    if not urls:
        raise ValueError("no valid URLs given")
    for url in urls:
        if not (unix and socket_path(url)):
            _check_url(url, listen=listen)
    return urls


def _members(text: str) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Return the name and peer URLs of every member. A member with several URLs is listed once for each.

    The name may be empty: generated lists have none for a member that was added but has not started.
    """
    members: dict[str, list[str]] = {}
    owners: dict[str, str] = {}
    for item in _texts(text) or (text,):
        name, separator, url = map(str.strip, item.partition("="))
        if not separator:
            raise ValueError(f"{item!r} is not of the form name=http://host:port")
        _check_url(url, listen=False)
        if url in owners:
            raise ValueError(f"initial cluster {text} has duplicate url {url} (of {owners[url]} and {name})")
        owners[url] = name
        members.setdefault(name, []).append(url)
    return tuple((name, tuple(urls)) for name, urls in members.items())


def _feature_gates(text: str) -> tuple[tuple[str, bool], ...]:
    gates = []
    for item in _texts(text):
        name, _, state = (part.strip() for part in item.partition("="))
        if name not in FEATURE_GATES:
            raise ValueError(f"unknown feature gate {name!r}; choose from {', '.join(FEATURE_GATES)}")
        if not state or state.lower() not in _BOOLEANS:
            raise ValueError(f"{item.strip()!r} is not of the form NAME=true or NAME=false")
        gates.append((name, _boolean(state)))
    return tuple(gates)


def _list_of(metavar: str, parse: Callable[[str], Any]) -> FlagType:
    return FlagType(metavar, parse, takes_list=True)


# mypyc needs these annotations when it compiles the simulation: it then checks `settings` before this module.
TEXT: FlagType = FlagType("TEXT", without_controls)
NAME: FlagType = FlagType("NAME", without_controls)
FILE: FlagType = FlagType("FILE", without_controls)
DIRECTORY: FlagType = FlagType("DIR", without_controls)
OPTIONS: FlagType = FlagType("TEXT", without_controls, takes_list=True)
RETENTION: FlagType = FlagType("TEXT", _retention, str)
UNUSED: FlagType = FlagType("TEXT", str, takes_list=True)
COUNT: FlagType = integer(0)
MILLISECONDS: FlagType = integer(metavar="MS")
BYTES: FlagType = integer(metavar="BYTES")
BOOLEAN: FlagType = FlagType("BOOLEAN", _boolean)
DURATION: FlagType = duration("100ms")
LIST: FlagType = _list_of("LIST", _texts)
COMMON_NAMES: FlagType = _list_of("LIST", _texts)
"""In a file, an item may contain a comma, as "Example, Inc." does."""
ORIGINS: FlagType = _list_of("LIST", _origins)
LISTEN_URLS: FlagType = _list_of("URLS", partial(_urls, listen=True, unix=True))
ADVERTISED_URLS: FlagType = _list_of("URLS", partial(_urls, listen=False, unix=True))
PEER_LISTEN_URLS: FlagType = _list_of("URLS", lambda text: () if text == "none" else _urls(text, listen=True))
PEER_ADVERTISED_URLS: FlagType = _list_of("URLS", partial(_urls, listen=False))
INITIAL_CLUSTER: FlagType = _list_of("NAME=URL,…", _members)
GATES: FlagType = _list_of("GATES", _feature_gates)


def socket_path(url: str) -> str:
    """Return the path of a Unix socket, or an empty string for other URLs. As in etcd, `unix://name` is relative."""
    return url.removeprefix("unix://") if url.startswith("unix://") else ""


def _check_url(url: str, *, listen: bool) -> None:
    if problem := url_problem(url, listen=listen):
        raise ValueError(problem)
