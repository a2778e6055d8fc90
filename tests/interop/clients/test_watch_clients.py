"""etcdctl, which uses etcd's client library, and raftctl watch a key while members are killed and restarted."""

import json
import shutil
import signal
import threading
import time
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError
from tests.integration.cli.streaming import Running
from tests.support.programs import stand_in
from tests.support.programs.processes import START_SECONDS, Cluster, cluster

END = b"end"
type Received = tuple[int, bytes, bytes]
"""Revision, value and previous value of an event."""

pytestmark = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")


class Follower(threading.Thread):
    """A program that watches a key from a revision up to the event with the value END."""

    def __init__(self, program: list[str], endpoints: str, first: int, errors: Path) -> None:
        super().__init__(daemon=True)
        watch = ["watch", "k", "--prev-kv", "-w", "json", "--rev", str(first)]
        self._command = [*program, "--endpoints", endpoints, *watch]
        self._errors = errors
        self.received: list[Received] = []
        self.begun = threading.Event()

    def run(self) -> None:
        # Its messages about lost connections do not fit into a pipe.
        with self._errors.open("wb") as stderr, Running(self._command, stderr=stderr, seconds=600.0) as running:
            assert running.process.stdout is not None
            for line in running.process.stdout:
                self.received += events(line)
                self.begun.set()
                if self.received[-1][1] == END:
                    return

    def finish(self) -> None:
        self.join(START_SECONDS)
        assert END in (value for _, value, _ in self.received[-1:]), self._errors.read_text()[-2000:]


def events(line: bytes) -> Iterator[Received]:
    for event in json.loads(line)["Events"] or ():
        kv, previous = event["kv"], event.get("prev_kv", {})
        yield kv["mod_revision"], b64decode(kv["value"]), b64decode(previous.get("value", ""))


class Writer:
    """Puts consecutive numbers to the key."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._progress = threading.Condition()
        self._next = 0
        self.acknowledged: list[bytes] = []

    def write(self, count: int) -> None:
        """Put numbers until `count` more are acknowledged."""
        target = len(self.acknowledged) + count
        while len(self.acknowledged) < target:
            value = b"%d" % self._next
            self._next += 1
            try:
                self._client.put("k", value)
            except ClientError:
                # The put may have taken effect, so it is not repeated.
                continue
            with self._progress:
                self.acknowledged.append(value)
                self._progress.notify_all()

    def wait(self, count: int) -> None:
        """Wait until `count` puts are acknowledged in total."""
        with self._progress:
            assert self._progress.wait_for(lambda: len(self.acknowledged) >= count, START_SECONDS), (
                "writes have stopped"
            )


def watch_through_kills(directory: Path, *, puts: int, kills: int) -> str:
    """Kill the leader repeatedly, and once all members. Each program must receive every event exactly once and in
    order.

    Return a summary.
    """
    started = time.monotonic()
    with cluster(directory, 3) as running, running.client() as client:
        first = client.put("k", "begin")
        programs = {"etcdctl": ["etcdctl"], "raftctl": [stand_in.raftctl()]}
        followers = [
            Follower(program, running.endpoints, first, directory / f"{name}.errors")
            for name, program in programs.items()
        ]
        for follower in followers:
            follower.start()
            assert follower.begun.wait(START_SECONDS)
        writer = Writer(client)
        portion = -(-puts // (kills + 1))
        for number in range(kills + 1):
            write_through_kill(running, writer, portion, all_members=number == kills // 2)
        last = client.put("k", END)
        for follower in followers:
            follower.finish()
    assert len(writer.acknowledged) >= puts
    for follower in followers:
        assert [revision for revision, _, _ in follower.received] == list(range(first, last + 1))
        values = [value for _, value, _ in follower.received]
        assert [previous for _, _, previous in follower.received] == [b"", *values[:-1]]
        numbers = [int(value) for value in values[1:-1]]
        assert numbers == sorted({*numbers})
        assert {*writer.acknowledged} <= {*values}
    seconds = time.monotonic() - started
    killed = f"{kills} leaders killed, and all members once"
    return f"{len(writer.acknowledged)} puts, {len(numbers)} received, {killed}: {seconds:.0f} s"


def write_through_kill(running: Cluster, writer: Writer, puts: int, *, all_members: bool) -> None:
    """Kill the leader or all members during some puts, and restart them."""
    before = len(writer.acknowledged)
    killed = running.members if all_members else [running.leader()]
    writing = threading.Thread(target=writer.write, args=(puts,), daemon=True)
    writing.start()
    writer.wait(before + puts // 3)
    for member in killed:
        member.signal(signal.SIGKILL)
    for member in killed:
        member.kill()
    if not all_members:
        writer.wait(before + puts * 2 // 3)
    for member in killed:
        member.start()
    for member in killed:
        running.wait_ready(member)
    writer.wait(before + puts)
    writing.join()


def test_a_watch_continues_while_members_are_killed(tmp_path: Path) -> None:
    watch_through_kills(tmp_path, puts=120, kills=1)


@pytest.mark.soak
def test_a_watch_of_10000_puts_continues_while_20_leaders_are_killed(tmp_path: Path) -> None:
    print(watch_through_kills(tmp_path, puts=10_000, kills=20))
