"""The surroundings of a command: the pipe that it writes to, its terminal, and the user's desktop."""

import errno
import functools
import os
import sys


def escaped(text: str) -> str:
    r"""Return text with Go's escapes for whatever a terminal would interpret, except tabs and newlines.

    These are control characters, the separators of lines, those that reorder text, and bytes that are not UTF-8.

    >>> print(escaped("\x1b[2J\r\u2028\udcff é"))
    \x1b[2J\r\u2028\xff é
    """
    return text if text.isprintable() else text.translate(_escapes())


def one_line(text: str) -> str:
    """Return `escaped` text whose newlines are escaped too. No reader finds the end of a line in it."""
    return escaped(text).replace("\n", "\\n")


def joined(message: str) -> str:
    r"""Return a message of several lines as `one_line` of prose. Spaces within a line stay, as a command needs them.

    >>> joined("no such file:\n  'a  b'\n")
    "no such file: 'a  b'"
    """
    return escaped(" ".join(filter(None, (line.strip(" ") for line in message.split("\n")))))


@functools.cache
def _escapes() -> dict[int, str]:
    # JSON leaves these characters as they are, and stays valid with this form.
    beyond = (*range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A), *range(0xD800, 0xE000))
    return (
        {code: f"\\x{code:02x}" for code in range(0x20) if chr(code) not in "\t\n"}
        | {ord(one): f"\\{letter}" for one, letter in zip("\a\b\v\f\r", "abvfr", strict=True)}
        | {code: f"\\u{code:04x}" for code in beyond}
        | {0xDC00 + byte: f"\\x{byte:02x}" for byte in range(0x80, 0x100)}
    )


def is_broken_pipe(error: BaseException | None) -> bool:
    """Return whether a write failed because the reader has closed the pipe. Windows reports this as EINVAL."""
    if sys.platform == "win32" and isinstance(error, OSError) and error.errno == errno.EINVAL:
        return True
    return isinstance(error, BrokenPipeError)


def has_terminal() -> bool:
    """Return whether this process has a controlling terminal that is still open. Always false on Windows."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        return False
    return True


def has_desktop() -> bool:
    """Return whether a graphical web browser can be opened."""
    return sys.platform in ("darwin", "win32") or bool({"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"} & os.environ.keys())
