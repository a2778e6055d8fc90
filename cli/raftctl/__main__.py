"""The entry point of `raftctl` and `python -m raftctl`. Importing it takes over the process."""

import sys

# Until a command runs there is nothing to clean up, so Ctrl-C kills the process. Python's own handler would print a
# traceback from the middle of an import.
try:
    import signal

    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
except KeyboardInterrupt:
    # Python dies of SIGINT after it has called the hook.
    sys.excepthook = lambda *_: None
    raise

import atexit
import gc
import os


def main() -> None:
    """Run raftctl and exit, without the work that would add a third to the time of a short command."""
    # Imports create many objects and hardly any garbage. The collector is enabled again when the command is loaded.
    gc.disable()
    import raftctl.main

    # Skip the destruction of all modules. Exit handlers run in reverse order, so this follows those of the command.
    statuses: list[int] = []
    atexit.register(lambda: statuses and os._exit(statuses[0]))
    try:
        raftctl.main.main()
    except SystemExit as ended:
        if isinstance(ended.code, int):
            statuses.append(ended.code)
        raise


if __name__ == "__main__":
    main()
