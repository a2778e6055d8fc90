"""The surroundings of a command: the pipe that it writes to, its terminal, and the user's desktop."""

import errno
import os
import sys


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
