"""One part of test_python_clients.py, with python-etcd3 as installed from PyPI: `etcd3_session.py PART PORTS ARGUMENT`.

It is a separate program that runs with PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=python, because the generated code of
etcd3 is too old for protobuf's C implementation. It exits with 0 if all checks pass.
"""

import contextlib
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import etcd3
import grpc

TIMEOUT_SECONDS = 5
REFRESH_SECONDS = 0.3
ROUNDS = 5
FAILED = (grpc.RpcError, etcd3.Etcd3Exception, ValueError)
"""Errors raised if a member stops. ValueError is raised if a channel is closed during a watch."""


@contextlib.contextmanager
def connected(port: str) -> Iterator[etcd3.Etcd3Client]:
    client = etcd3.client("127.0.0.1", int(port), timeout=TIMEOUT_SECONDS)
    try:
        yield client
    finally:
        # Otherwise a thread would keep requesting watches from a stopped member in a busy loop.
        client.close()


def on_any_member(ports: list[str], call: Callable[[etcd3.Etcd3Client], Any]) -> Any:
    """Call one member after another until one responds."""
    while True:
        for port in ports:
            with contextlib.suppress(*FAILED), connected(port) as client:
                return call(client)
        time.sleep(0.1)


def follow(ports: list[str], first: str) -> None:
    """Watch `w/` from a revision up to the value "end", with one watcher per member, and print the events."""
    run_all([threading.Thread(target=follow_one, args=(ports, place, int(first))) for place in range(len(ports))])


def follow_one(ports: list[str], watcher: int, revision: int) -> None:
    place = watcher
    while True:
        with contextlib.suppress(*FAILED), connected(ports[place % len(ports)]) as client:
            events, _ = client.watch_prefix("w/", start_revision=revision, prev_kv=True)
            for event in events:
                revision = event.mod_revision + 1
                print_line("event", watcher, event.mod_revision, event.value.decode(), event.prev_value.decode())
                if event.value == b"end":
                    return
        print_line("resumed", watcher)
        place += 1
        time.sleep(0.1)


def lease(ports: list[str], ttl: str) -> None:
    """Keep the lease of a key alive until stdin ends. Then the lease must expire, but not early."""
    granted = on_any_member(ports, lambda client: client.lease(int(ttl)).id)
    put = on_any_member(ports, lambda client: client.put("etcd3/leased", "1", lease=granted).header.revision)
    print_line("held")
    ended = threading.Event()

    def read_to_end() -> None:
        sys.stdin.read()
        ended.set()

    threading.Thread(target=read_to_end, daemon=True).start()
    last = False
    while not last:
        last = ended.wait(REFRESH_SECONDS)
        sent = time.monotonic()
        [answer] = on_any_member(ports, lambda client: list(client.refresh_lease(granted)))
        assert int(ttl) == answer.TTL, "the lease was lost"
    value, kv = on_any_member(ports, lambda client: client.get("etcd3/leased"))
    assert (value, kv.version, kv.create_revision) == (b"1", 1, put)
    while on_any_member(ports, lambda client: client.get("etcd3/leased"))[0] is not None:
        time.sleep(0.1)
    assert time.monotonic() - sent >= int(ttl), "the lease ended early"
    assert on_any_member(ports, lambda client: client.get_lease_info(granted)).TTL == -1


def lock(ports: list[str], journal: str) -> None:
    """Two workers repeatedly hold the lock, and log each acquisition and release in the journal."""
    run_all([threading.Thread(target=hold_repeatedly, args=(ports, place, journal)) for place in range(2)])


def hold_repeatedly(ports: list[str], place: int, journal: str) -> None:
    held = 0
    while held < ROUNDS:
        place += 1
        with contextlib.suppress(*FAILED), connected(ports[place % len(ports)]) as client:
            while held < ROUNDS:
                held += hold_once(ports, client, journal)


def hold_once(ports: list[str], client: etcd3.Etcd3Client, journal: str) -> bool:
    """Return whether the lock was acquired. It is released even after an error."""
    held = client.lock("shared", ttl=60)
    try:
        if not held.acquire(timeout=1):
            return False
        write(journal, "in etcd3")
        time.sleep(0.05)
        write(journal, "out etcd3")
        assert held.release()
    except FAILED:
        if held.lease is not None:
            on_any_member(ports, lambda other: revoke(other, held.lease.id))
        raise
    return True


def revoke(client: etcd3.Etcd3Client, lease_id: int) -> None:
    """Revoke a lease if it exists."""
    if client.get_lease_info(lease_id).TTL != -1:
        client.revoke_lease(lease_id)


def write(journal: str, line: str) -> None:
    with open(journal, "a", encoding="ascii") as file:
        file.write(line + "\n")


def print_line(*words: object) -> None:
    sys.stdout.write(" ".join(map(str, words)) + "\n")
    sys.stdout.flush()


def run_all(threads: list[threading.Thread]) -> None:
    failures: list[BaseException | None] = []
    own = set(threads)
    # Threads of etcd3 always end with an error when their channel is closed.
    threading.excepthook = lambda failed: failures.append(failed.exc_value) if failed.thread in own else None
    for thread in threads:
        thread.daemon = True
        thread.start()
    for thread in threads:
        thread.join()
    if failures:
        raise failures[0] or AssertionError


if __name__ == "__main__":
    part, members, argument = sys.argv[1:]
    {"follow": follow, "lease": lease, "lock": lock}[part](members.split(","), argument)
