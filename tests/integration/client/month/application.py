"""One process of the application. While it leads, it does each task under `due/` that has no outcome yet.

Its arguments are a directory, an endpoint, the TTL of its leases, and `blocking` or `asyncio`. It prints a line when it
has registered, and stops gracefully at the end of its input.
"""

import contextlib
import logging
import os
import signal
import sys
import threading
from pathlib import Path

from raftkv.client import Client, ClientError, LeadershipLost, Term
from tests.support.blocking import EventLoop


def lead(client: Client, term: Term[bytes], directory: Path, stopped: threading.Event) -> None:
    """Do the tasks until the term is lost. Only the fence keeps a deposed leader from recording an outcome again."""
    with client.mirror("due/") as due:
        finished = {key.partition("/")[2] for prefix in ("completed/", "failed/") for key in client.keys(prefix)}
        while not stopped.is_set() and not term.wait_lost(0.02):
            for task in sorted(due.view().keys() - finished):
                do(client, term, directory, task)
                finished.add(task)


def do(client: Client, term: Term[bytes], directory: Path, task: str) -> None:
    """Do one task, with the first fault that remains in the file `faults/TASK`."""
    file = directory / "faults" / task
    fault, _, later = file.read_text().partition(" ")
    file.write_text(later)
    try:
        if fault == "raise":
            logging.error("%s has failed", task)
            client.put(f"failed/{task}", "", fence=term)
            return
        (directory / "work" / task).touch()
        if fault in ("crash", "freeze"):
            signal.raise_signal(signal.SIGKILL if fault == "crash" else signal.SIGSTOP)
        client.put(f"completed/{task}", "", fence=term)
    except LeadershipLost:
        logging.warning("%s is fenced off", task)
        raise
    if fault == "crash-afterwards":
        signal.raise_signal(signal.SIGKILL)


def serve(client: Client, directory: Path, ttl: int) -> None:
    stopped, leading, name = threading.Event(), threading.Lock(), str(os.getpid())

    def campaign() -> None:
        while not stopped.is_set():
            with contextlib.suppress(ClientError), client.election("billing", ttl=ttl).campaign(name) as term, leading:
                lead(client, term, directory, stopped)

    campaigner = threading.Thread(target=campaign)
    with client, client.register(f"processes/{name}", "", ttl=ttl):
        campaigner.start()
        print("ready", flush=True)
        sys.stdin.read()
        stopped.set()
        # Let the current tasks finish. Closing the client then ends a campaign that still waits.
        with leading:
            pass
    campaigner.join()


def main(directory: str, endpoint: str, ttl: str, kind: str) -> None:
    logging.basicConfig(filename=Path(directory) / "log", format="%(process)d %(levelname)s %(message)s")
    with contextlib.ExitStack() as stack:
        if kind == "asyncio":
            stack.callback((loop := EventLoop()).stop)
            client = loop.client(endpoint, timeout=60)
        else:
            client = Client(endpoint, timeout=60)
        serve(client, Path(directory), int(ttl))


if __name__ == "__main__":
    main(*sys.argv[1:])
