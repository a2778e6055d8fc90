"""A member whose history differs from that of the others is found and reported."""

import shutil
import time
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.client import Alarm
from raftkv.mvcc import Importer
from raftkv.mvcc.encoding import decode_kv
from raftkv.replica.corruption import divergent, majority
from raftkv.storage import AUTH, LEASES, META, Backend
from tests.cluster.store_files import store_of
from tests.support.membership import FAST, add, served, wait_until
from tests.support.processes import START_SECONDS, Cluster, Process, cluster, wait_log

PERIODIC_CHECK = ("--corrupt-check-time=500ms", "--experimental-initial-corrupt-check=false")
INITIAL_CHECK = ("--corrupt-check-time=0",)
COMPARED = "compared with"


def test_members_that_differ_from_a_majority_are_found() -> None:
    voters = (1, 2, 3)
    assert divergent({1: 7, 2: 7, 3: 7}, voters) == set()
    assert divergent({1: 7, 2: 7, 3: 8}, voters) == {3}
    assert divergent({1: 8, 2: 7, 3: 7}, voters) == {1}
    assert divergent({1: 7, 2: 8}, voters) == {1, 2}
    # A learner does not count for the majority, but can differ from it.
    assert divergent({4: 7, 1: 7, 2: 8}, voters) == {1, 2, 4}
    assert divergent({4: 8, 1: 7, 2: 7}, voters) == {4}
    assert majority({1: 7, 2: 7}, voters) == 7
    assert majority({4: 7, 1: 7}, voters) is None


def write(three: Cluster) -> None:
    with three.client() as client:
        for number in range(10):
            client.put(f"key{number}", "value")
        assert not client.admin.alarms()


def flush(member: Process) -> int:
    """Write all changes of a member to its disk, and return its ID."""
    with member.client() as client:
        while client.admin.status().revision < 11:
            time.sleep(0.02)
        client.admin.defragment()
        return client.admin.status().member_id


def change(member: Process) -> None:
    """Change one value in the store of a stopped member, like a memory error before its checksum was computed."""
    store, changed = store_of(member), member.directory / "changed"
    with closing(Backend(str(store))) as old, closing(Backend(str(changed))) as new:
        new.tidy()
        for table in (META, LEASES, AUTH):
            for key, value in old.scan(table):
                new.put(table, key, value)
        importer = Importer(new)
        for main, sub, _, record in old.view().records():
            importer.version(main, sub, decode_kv(record.replace(b"value", b"vaLue") if main == 2 else record))
        assert new.view().digest() != old.view().digest()
        new.flush()
    shutil.rmtree(store)
    changed.rename(store)


def wait_alarms(three: Cluster) -> list[Alarm]:
    deadline = time.monotonic() + START_SECONDS
    with three.client() as client:
        while not (alarms := client.admin.alarms()):
            assert time.monotonic() < deadline, [member.log() for member in three.members]
            time.sleep(0.1)
    return alarms


@pytest.mark.parametrize("flags", [PERIODIC_CHECK, INITIAL_CHECK])
def test_a_changed_record_raises_an_alarm_for_its_member(tmp_path: Path, flags: tuple[str, ...]) -> None:
    with cluster(tmp_path, 3, *flags) as three:
        write(three)
        victim = next(member for member in three.members if member is not three.leader())
        victim_id = flush(victim)
        victim.kill()
        change(victim)
        victim.start()
        three.wait_ready(victim)
        assert wait_alarms(three) == [Alarm(victim_id, "CORRUPT")]


def test_a_corrupt_learner_raises_an_alarm(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FAST, *PERIODIC_CHECK) as one, one.client() as client:
        for number in range(12):
            client.put(f"key-{number}", "value")
        learner, learner_id = add(one, client, "m1", learner=True)
        with learner.client() as at_learner:
            wait_until(lambda: served(at_learner, 12), f"the learner is not ready\n{learner.log()}")
        learner.stop()
        change(learner)
        learner.start()
        assert wait_alarms(one) == [Alarm(learner_id, "CORRUPT")]


def test_an_alarm_names_only_the_corrupt_member_if_all_start_together(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        write(three)
        ids = [flush(member) for member in three.members]
        three.kill()
        change(three.members[1])
        three.start()
        assert wait_alarms(three) == [Alarm(ids[1], "CORRUPT")]


def test_equal_members_raise_no_alarm_when_they_start(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        for member in three.members:
            wait_log(member, COMPARED)
        write(three)
        follower = next(member for member in three.members if member is not three.leader())
        # Entries that are only in its log are compared as well.
        follower.kill()
        follower.start()
        wait_log(follower, COMPARED, 2)
        with three.client() as client:
            assert not client.admin.alarms()
            client.put("all", "well")
