"""The process behind `zygote`: it imports the modules in its arguments, and forks for each request.

Its standard input is a Unix socket. A request is one byte with four descriptors: a connection, and the child's standard
streams. On that connection, the test sends the command as a line of JSON. It gets back one line with the process ID,
and later one with the exit status. When the test process ends, all children are killed, with their own children.
"""

import atexit
import contextlib
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import sys
import time


def serve() -> list[int]:
    """Fork for each request. Only a child returns, with the descriptors of its request."""
    connections: dict[int, int] = {}
    child_ended, wakeup = socket.socketpair()
    with socket.socket(fileno=os.dup(0)) as requests, child_ended, wakeup:
        wakeup.setblocking(False)
        signal.set_wakeup_fd(wakeup.fileno())
        signal.signal(signal.SIGCHLD, lambda *_: None)
        while True:
            if child_ended in select.select([requests, child_ended], [], [])[0]:
                child_ended.recv(4096)
                _report_exits(connections)
                continue
            descriptors = socket.recv_fds(requests, 1, 4)[1]
            if not descriptors:
                for pid in connections:
                    os.kill(pid, signal.SIGKILL)
                    # A child that has just been forked has no group of its own yet.
                    with contextlib.suppress(OSError):
                        os.killpg(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)
                os._exit(0)
            if (pid := os.fork()) == 0:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                for connection in connections.values():
                    os.close(connection)
                return descriptors
            connections[pid] = descriptors[0]
            for stream in descriptors[1:]:
                os.close(stream)


def _report_exits(connections: dict[int, int]) -> None:
    while connections and (ended := os.waitpid(-1, os.WNOHANG))[0]:
        connection = connections.pop(ended[0])
        with contextlib.suppress(OSError):
            os.write(connection, b"%d\n" % os.waitstatus_to_exitcode(ended[1]))
        os.close(connection)


def run_command(connection: int, *streams: int) -> None:
    """Turn this child into what `python -m` would have started."""
    os.setpgid(0, 0)
    with open(connection, "rb") as request:
        sys.argv, environment, directory = json.loads(request.readline())
        os.write(connection, b"%d\n" % os.getpid())
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    # The time zone and the failpoints were read from the zygote's environment, so read them again.
    time.tzset()
    if failpoints := sys.modules.get("raftkv.system.failpoints"):
        importlib.reload(failpoints)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


def skip_teardown(statuses: list[int]) -> None:
    """End a child that has an exit status, without freeing its modules. That would copy most of the zygote's pages.

    Python has joined the threads and run the other exit handlers by now. It reports a failed flush itself.
    """
    if statuses:
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(statuses[0])


def main() -> None:
    statuses: list[int] = []
    atexit.register(skip_teardown, statuses)
    for name in sys.argv[1:]:
        importlib.import_module(name)
    # A collection in a child would write to every inherited object, and so copy most pages.
    gc.freeze()
    try:
        run_command(*serve())
    except SystemExit as ended:
        if isinstance(ended.code, int):
            statuses.append(ended.code)
        raise


if __name__ == "__main__":
    main()
