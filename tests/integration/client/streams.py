"""Helpers for the tests of watches, leases, locks and elections."""

import contextlib
import re
import threading
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Any
from unittest import mock

import pytest

from raftkv.client import AsyncWatch, Client, Item, Namespace, Watch
from raftkv.testing import until
from tests.support.blocking import EventLoop
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import KINDS

ALSO_ON_ETCD = pytest.mark.parametrize("kind", KINDS, indirect=True)
"""Marks a test of something that depends on what the server responds."""


def one_client_each(name: str, first: object, second: object) -> pytest.MarkDecorator:
    """Mark a slow test to run with `Client` for one value of a parameter, and with `AsyncClient` for the other."""
    return pytest.mark.parametrize(("connect", name), [("sync", first), ("aio", second)], indirect=["connect"])


def background[T](function: Callable[..., T], *arguments: Any, **options: Any) -> Future[T]:
    """Call a function in a thread. If the test fails, closing the client ends it."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function(*arguments, **options))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


@contextlib.contextmanager
def both_clients(endpoints: Any, **options: Any) -> Iterator[tuple[Client, Client]]:
    """Create a `Client`, and an `AsyncClient` that looks like one, so that one slow fault tests both."""
    loop, options = EventLoop(), {"timeout": CALL_SECONDS} | options
    try:
        with Client(endpoints, **options) as blocking, loop.client(endpoints, **options) as asynchronous:
            yield blocking, asynchronous
    finally:
        loop.stop()


def values(watch: Watch[bytes], count: int) -> list[bytes | None]:
    return [watch.next(CALL_SECONDS).value for _ in range(count)]


def queued(keys: Namespace[bytes], name: str, count: int) -> list[Item[bytes]]:
    """Wait until the queue of a lock or an election has `count` keys. Return them, the oldest first."""
    until(lambda: keys.count(f"{name}/") == count, f"the queue has {count} keys", pause=0.02)
    return keys.range(prefix=f"{name}/", sort_by="create_revision").items


def compact(client: Client) -> int:
    """Make two revisions, and compact all before the second. Return that one."""
    client.put("filler", "1")
    client.admin.compact(revision := client.put("filler", "2"))
    return revision


@contextlib.contextmanager
def compacting_before_the_next_watch(endpoint: str) -> Iterator[Callable[[], int]]:
    """Compact the history between a read and the watch that follows it. Yield a function that counts the watches."""
    count = 0

    def patched(kind: Any) -> Any:
        original = kind.__init__

        def create(*arguments: Any) -> None:
            nonlocal count
            if not count:
                compact(client)
            count += 1
            original(*arguments)

        return mock.patch.object(kind, "__init__", create)

    with Client(endpoint, timeout=CALL_SECONDS) as client, patched(Watch), patched(AsyncWatch):
        yield lambda: count


def gauge(endpoint: str, name: str) -> int:
    """Return a member's metric etcd_debugging_mvcc_NAME_total."""
    with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=CALL_SECONDS) as answer:
        text = answer.read().decode()
    return int(float(re.findall(rf"^etcd_debugging_mvcc_{name}_total (\S+)", text, re.MULTILINE)[0]))


def wait_for_watchers(endpoint: str, count: int) -> None:
    until(lambda: gauge(endpoint, "watcher") == count, f"the member has {count} watchers")


def wait_for_progress(client: Client, revision: int) -> None:
    """Wait until the stream of a client has reported a revision, which it does for all of its watches at once."""
    with client.watch("nothing", start_revision=revision) as watch:
        while True:
            watch.request_progress()
            if watch.next_batch(CALL_SECONDS).revision >= revision:
                return
