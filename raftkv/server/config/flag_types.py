"""Types of settings: how the text of a flag, variable or file becomes a value."""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from raftkv.protocol.duration import parse_duration
from raftkv.protocol.urls import url_problem
from raftkv.server.config.etcd_flags import FEATURE_GATES

_BOOLEANS = dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True)
_BOOLEANS |= dict.fromkeys(("false", "f", "no", "n", "off", "0", ""), False)


class FlagType(NamedTuple):
    """The format of a setting's value.

    `metavar` stands for the value in the help text. `parse` raises ValueError, with a message for the user.
    """

    metavar: str
    parse: Callable[[str], Any]


def integer(minimum: int = 1, maximum: int | None = None, metavar: str = "N") -> FlagType:
    """Return the type of whole numbers within these bounds."""
    bounds = f" of at least {minimum}" if maximum is None else f" from {minimum} to {maximum}"
    inequation = f"x>={minimum}" if maximum is None else f"{minimum}<=x<={maximum}"

    def parse(text: str) -> int:
        try:
            number = int(text, 16 if text.lower().startswith("0x") else 10)
        except ValueError:
            raise ValueError(f"{text!r} is not a number; expected a whole number{bounds}") from None
        if number < minimum or (maximum is not None and number > maximum):
            raise ValueError(f"{number} is not in the range {inequation}")
        return number

    return FlagType(metavar, parse)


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
        return _BOOLEANS[text.strip().lower()]
    except KeyError:
        raise ValueError(f"{text!r} is neither true nor false") from None


def _texts(text: str) -> tuple[str, ...]:
    return tuple(filter(None, (part.strip() for part in text.split(","))))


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
    members: dict[str, tuple[str, ...]] = {}
    owners: dict[str, str] = {}
    for item in _texts(text) or (text,):
        name, separator, url = map(str.strip, item.partition("="))
        if not separator:
            raise ValueError(f"{item!r} is not of the form name=http://host:port")
        _check_url(url, listen=False)
        if url in owners:
            raise ValueError(f"initial cluster {text} has duplicate url {url} (of {owners[url]} and {name})")
        owners[url] = name
        members[name] = (*members.get(name, ()), url)
    return tuple(members.items())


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


# mypyc needs these annotations when it compiles the simulation: it then checks `settings` before this module.
TEXT: FlagType = FlagType("TEXT", str)
NAME: FlagType = FlagType("NAME", str)
FILE: FlagType = FlagType("FILE", str)
DIRECTORY: FlagType = FlagType("DIR", str)
COUNT: FlagType = integer(0)
MILLISECONDS: FlagType = integer(metavar="MS")
BYTES: FlagType = integer(metavar="BYTES")
BOOLEAN: FlagType = FlagType("BOOLEAN", _boolean)
DURATION: FlagType = FlagType("DURATION", parse_duration)
LIST: FlagType = FlagType("LIST", _texts)
LISTEN_URLS: FlagType = FlagType("URLS", partial(_urls, listen=True, unix=True))
ADVERTISED_URLS: FlagType = FlagType("URLS", partial(_urls, listen=False, unix=True))
PEER_LISTEN_URLS: FlagType = FlagType("URLS", lambda text: () if text == "none" else _urls(text, listen=True))
PEER_ADVERTISED_URLS: FlagType = FlagType("URLS", partial(_urls, listen=False))
INITIAL_CLUSTER: FlagType = FlagType("NAME=URL,…", _members)
GATES: FlagType = FlagType("GATES", _feature_gates)


def socket_path(url: str) -> str:
    """Return the path of a Unix socket, or an empty string for other URLs. As in etcd, `unix://name` is relative."""
    return url.removeprefix("unix://") if url.startswith("unix://") else ""


def _check_url(url: str, *, listen: bool) -> None:
    if problem := url_problem(url, listen=listen):
        raise ValueError(problem)
