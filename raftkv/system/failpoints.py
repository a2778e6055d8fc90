"""Failpoints: places where a test can kill, delay or fail a member, with `RAFTKV_FAILPOINTS=name=action,other=action`.

With `RAFTKV_FAILPOINTS=@FILE`, the file is read at every failpoint, so a change takes effect immediately without a port
or a signal. docs/formats.md lists the actions and the names, which are not checked. The simulation instead
arms failpoints with a function, which may raise.
"""

import errno
import os
import re
import time
from collections.abc import Callable

from raftkv.system import signals
lazy from raftkv.system.text import decode, read_bytes

VARIABLE = "RAFTKV_FAILPOINTS"
SETTING = os.environ.get(VARIABLE, "")
"""The value of RAFTKV_FAILPOINTS, which is empty in production. Frequent operations test it before they call
`inject`."""
_MAX_FILE_BYTES = 64 << 10
_ERRORS = {"enospc": errno.ENOSPC, "edquot": errno.EDQUOT, "eio": errno.EIO}


def parse(text: str) -> list[tuple[str, str]]:
    """Return the name and the action of each item.

    Raises:
        ValueError: an item is malformed.
    """
    armed = []
    for item in text.replace(",", " ").split():
        found = re.fullmatch(r"([^=]+)=(exit|enospc|edquot|eio|delay\(\d+(\.\d+)?\))", item)
        if found is None:
            raise ValueError(
                f"{VARIABLE}: {item!r} is not of the form name=exit, =delay(SECONDS), =enospc, =edquot or =eio"
            )
        armed.append((found[1], found[2]))
    return armed


def armed() -> list[tuple[str, str]]:
    """Return the failpoints that are armed now. A missing file arms none.

    Raises:
        ValueError: an item is malformed.
        OSError: the file cannot be read.
    """
    if not SETTING.startswith("@"):
        return parse(SETTING)
    try:
        with open(SETTING[1:], "rb") as file:
            return parse(decode(read_bytes(file, VARIABLE, _MAX_FILE_BYTES), VARIABLE))
    except FileNotFoundError:
        return []


def is_armed(name: str) -> bool:
    """Return whether a failpoint has an action."""
    return any(point == name for point, _ in armed())


on_reached: Callable[[str], None] | None = None
"""Called with the name of every failpoint that is reached; set by the simulation."""


def failpoint(name: str) -> None:
    """Mark a step after which a crash is tested, both in real processes and in the simulation."""
    if on_reached is not None:
        on_reached(name)
    inject(name)


def inject(name: str) -> None:
    """Kill the process, sleep or raise OSError if this failpoint is armed."""
    for action in [action for point, action in armed() if point == name]:
        if action == "exit":
            os.kill(os.getpid(), signals.SIGKILL)
        elif action in _ERRORS:
            raise OSError(_ERRORS[action], os.strerror(_ERRORS[action]))
        else:
            time.sleep(float(action.removeprefix("delay(").removesuffix(")")))
