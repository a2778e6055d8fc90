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

_LASTING = ("check", "console", "elect", "lease", "lock", "make-mirror", "top", "watch")
"""The commands that may run until they are stopped."""
_LAZY_PACKAGES = {"click", "google", "grpc", "raftctl", "raftkv", *sys.stdlib_module_names}
"""The packages whose imports may all be deferred. Others may rely on the side effects of theirs."""


def _may_last(words: list[str]) -> bool:
    """Return whether a word is the name of a lasting command, or abbreviates one. It may also be an argument."""
    return any(name.startswith(word) for word in words if word for name in _LASTING)


def _may_be_lazy(importer: str | None, *_: object) -> bool:
    # A module of protobuf messages needs the descriptors that its imports register.
    return importer is not None and importer.partition(".")[0] in _LAZY_PACKAGES and not importer.endswith("_pb2")


def main() -> None:
    """Run raftctl and exit, without the work that would add a third to the time of a short command."""
    # Imports create many objects and hardly any garbage. The collector is enabled again when the command is loaded.
    gc.disable()
    # A lasting command imports at once, because a deployment may delete its files while it runs.
    if not _may_last(sys.argv[1:]):
        sys.set_lazy_imports_filter(_may_be_lazy)
        sys.set_lazy_imports("all")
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
