"""The program of the host process: `python -m raftkv.testing.host_main PID_OF_THE_PARENT`.

The parent sends two sockets for each guest: one for the parent's calls, and one for those of the guest. Each guest has
a thread.
"""

import contextlib
import os
import sys
import threading
from collections.abc import Callable

from raftkv.system import logs, processes, resources, socket_passing
from raftkv.testing.host import Closeable
from raftkv.testing.hosted import MemberRunner
from raftkv.testing.proxy_server import ProxyServer
from raftkv.testing.remote import Connection

_GUESTS: dict[str, Callable[..., Closeable]] = {kind.__name__: kind for kind in (MemberRunner, ProxyServer)}


def _serve(calls: Connection, events: Connection) -> None:
    with contextlib.closing(calls), contextlib.closing(events):
        kind, arguments = calls.receive()
        with contextlib.closing(_GUESTS[kind](*arguments, events)) as guest:
            calls.answer(guest)


def _main(parent: int) -> None:
    processes.reset_signals()
    logs.set_up("info", "text")
    resources.raise_file_limit()
    for ends in socket_passing.received(parent, 2):
        threading.Thread(target=_serve, args=tuple(map(Connection, ends)), daemon=True).start()


if __name__ == "__main__":
    _main(int(sys.argv[1]))
    # Do not wait for the threads of members.
    os._exit(0)
