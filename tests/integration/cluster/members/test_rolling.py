"""All members of a cluster are replaced under load while members are killed. No acknowledged write is lost.

Guarantees: safe-membership.
"""

import contextlib
import random
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError, Member, OutcomeUnknown
from raftkv.testing import until
from tests.support.membership import FAST, add
from tests.support.programs.processes import Cluster, Process, cluster

TIMEOUT_SECONDS = 120.0


class Load:
    """Clients that put keys, and record which were acknowledged and in which seconds."""

    def __init__(self, running: Cluster, writers: int = 4) -> None:
        self._running = running
        self.acknowledged: list[str] = []
        self.seconds: set[int] = set()
        self.started = time.monotonic()
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(number,), daemon=True) for number in range(writers)]
        for thread in self._threads:
            thread.start()

    def _write(self, writer: int) -> None:
        number = 0
        while not self._ended.is_set():
            endpoints = [member.endpoint for member in list(self._running.members)]
            first = writer % len(endpoints)
            with Client(endpoints[first:] + endpoints[:first], timeout=1.0) as client:
                # The members change, so reconnect from time to time.
                for _ in range(100):
                    if self._ended.is_set():
                        return
                    number += 1
                    key = f"load-{writer}-{number:08d}"
                    with contextlib.suppress(ClientError):
                        client.put(key, b"v" * 64)
                        self.acknowledged.append(key)
                        self.seconds.add(int(time.monotonic() - self.started))

    def end(self) -> float:
        """Stop, and return the fraction of seconds in which a write was acknowledged."""
        total = int(time.monotonic() - self.started)
        self._ended.set()
        for thread in self._threads:
            thread.join(90)
        return len({second for second in self.seconds if second < total}) / max(1, total)


class Killer(threading.Thread):
    """Kills a random member periodically and restarts it."""

    def __init__(self, running: Cluster, every_seconds: float) -> None:
        super().__init__(daemon=True)
        self._running = running
        self._every = every_seconds
        self._ended = threading.Event()
        self.kills = 0
        self.start()

    def run(self) -> None:
        rng = random.Random(1)
        while not self._ended.wait(self._every):
            victim = rng.choice(list(self._running.members))
            if victim.running():
                victim.kill()
                self.kills += 1
                victim.start()

    def end(self) -> None:
        self._ended.set()
        self.join(90)


def change_member(running: Cluster, name: str, step: Callable[[Client, Member | None], bool]) -> None:
    """Wait until `step` has changed a member. The cluster refuses changes while a killed member is down, and a change
    may take effect without a response, so `step` receives the member as it is listed now."""

    def done() -> bool:
        with Client([member.endpoint for member in running.members], timeout=5.0) as client:
            listed = {member.name: member for member in client.admin.members(linearizable=True)}
            return step(client, listed.get(name))

    until(done, f"{name} is {step.__name__}", TIMEOUT_SECONDS, pause=0.2)


def promoted(client: Client, member: Member | None) -> bool:
    if member is not None and member.is_learner:
        client.admin.promote_member(member.id)
    return member is not None


def absent(client: Client, member: Member | None) -> bool:
    if member is not None:
        client.admin.remove_member(member.id)
    return True


def grow(running: Cluster, name: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        established = list(running.members)
        try:
            with Client([member.endpoint for member in established], timeout=5.0) as client:
                add(running, client, name, learner=True)
            break
        except ClientError as error:
            running.members[:] = established
            assert not isinstance(error, OutcomeUnknown), "the outcome of adding the member is unknown"
            assert time.monotonic() < deadline, error
            time.sleep(0.2)
    change_member(running, name, promoted)


def shrink(running: Cluster, removed: Process) -> None:
    running.members.remove(removed)
    change_member(running, removed.name, absent)
    removed.wait()


def hashes(running: Cluster) -> set[int]:
    found = set()
    with Client(running.members[0].endpoint) as client:
        revision = client.range("load-").revision
        for member in running.members:
            client.range("load-")
            found.add(client.admin.hash_keys(member.endpoint, revision=revision).hash)
    return found


def roll(running: Cluster, *, new_members: int, kill_every: float, pause: float) -> int:
    """Replace all members, `new_members` at a time: add new members first, then remove the same number of old ones.

    `pause` is the time in seconds between two steps. Return the number of kills.
    """
    first = list(running.members)
    load = Load(running)
    killer = Killer(running, kill_every)
    for start in range(0, len(first), new_members):
        replaced = first[start : start + new_members]
        for number, _ in enumerate(replaced, start):
            grow(running, f"n{number}")
            time.sleep(pause)
        for removed in replaced:
            shrink(running, removed)
            time.sleep(pause)
    killer.end()
    availability = load.end()
    for member in running.members:
        running.wait_ready(member)
    with Client([member.endpoint for member in running.members]) as client:
        found = set(client.keys("load-"))
    lost = set(load.acknowledged) - found
    assert not lost, f"{len(lost)} of {len(load.acknowledged)} acknowledged writes are lost: {sorted(lost)[:5]}"
    assert len(hashes(running)) == 1
    print(f"{len(load.acknowledged)} writes, {killer.kills} kills, {availability:.1%} of seconds available")
    assert availability >= 0.95, f"available in {availability:.1%} of the seconds"
    return killer.kills


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_a_cluster_grows_to_five_members_and_shrinks_to_three_under_load_and_kills(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running:
        assert roll(running, new_members=2, kill_every=5.0, pause=15.0) >= 12
