"""With fewer than three voters, no repair is possible. Damage must still not lead to a dead end."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.store.engine import MANIFEST
from raftkv.store.engine.files import SALVAGE_REMEDY
from tests.integration.cluster.store_files import (
    VALUE,
    damage_value,
    flip_bit,
    flush,
    segments,
    store_of,
)
from tests.support.membership import FAST, add
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.programs.raftctl import Result
from tests.support.remedies import attempt, check_healthy, doctor, follower, quoted, refusal, restore_all, run, write

ADD_VOTER = "raftctl member add second --peer-urls http://127.0.0.1:1"


@pytest.fixture
def sole(tmp_path: Path) -> Iterator[Cluster]:
    """A member that does not scrub, and must send a snapshot to a new one."""
    flags = ("--scrub-interval=0", "--snapshot-count=5", "--snapshot-catchup-entries=1")
    with cluster(tmp_path, 1, *FAST, *flags) as running:
        write(running)
        with running.client() as client:
            client.put("bad", VALUE)
            for number in range(20):
                client.put("filler", str(number))
        flush(running.members[0])
        wait_log(running.members[0], "compacted the log")
        yield running


def add_voter(running: Cluster, command: str) -> Result:
    """Run `raftctl member add` until the scrub has ended."""
    while "still verifying" in (done := attempt(running, command)).stderr:
        pass
    return done


def test_a_second_voter_is_refused_although_nothing_has_read_the_damaged_value(sole: Cluster) -> None:
    damage_value(sole.members[0])
    assert "the cluster would lose its quorum" in add_voter(sole, ADD_VOTER).stderr
    check_healthy(sole)


@pytest.mark.soak
def test_a_voter_whose_store_is_damaged_just_after_it_has_added_a_second_continues_alone(sole: Cluster) -> None:
    first, second = sole.members[0], sole.new_member("second")
    assert add_voter(sole, f"raftctl member add second --peer-urls {second.peer_url}").status == 0
    damage_value(first)
    second.start()
    wait_log(first, "stop it for good, and restart this one with --force-new-cluster")
    sole.kill()
    first.set_variable("RAFTKV_FORCE_NEW_CLUSTER", "true")
    first.start()
    check_healthy(sole, [first])


def salvage_as_advised(running: Cluster, stuck: Process, directory: Path) -> None:
    wait_log(stuck, "may lack acknowledged writes")
    command = quoted(stuck.log(), "raftctl snapshot salvage DATA_DIR FILE --assume-committed")
    running.kill()
    last_entries = {}
    for member in running.members:
        file = directory / f"{member.name}.db"
        if report := attempt(running, command.replace("DATA_DIR FILE", f"{member.data} {file}")).stdout:
            last_entries[file] = [json.loads(report)[name] for name in ("lastTerm", "lastEntry")]
    best = max(last_entries, key=last_entries.__getitem__)
    assert last_entries[best] >= [*map(int, re.findall(r"before term (\d+), entry (\d+)", stuck.log())[0])] > [1, 0]
    restore_all(running, best)
    check_healthy(running)


@pytest.mark.soak
def test_one_of_two_voters_cannot_be_repaired_and_the_other_is_salvaged(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *FAST) as two:
        write(two)
        damaged = follower(two)
        damaged.stop()
        flip_bit(store_of(damaged) / MANIFEST, 30)
        damaged.start()
        salvage_as_advised(two, damaged, tmp_path)


@pytest.mark.soak
def test_a_voter_that_has_only_a_learner_is_salvaged(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        write(running)
        (voter,) = running.members
        run(running, f"{ADD_VOTER} --learner")
        voter.stop()
        segments(voter)[0].unlink()
        voter.start()
        salvage_as_advised(running, voter, tmp_path)


def test_a_member_that_is_alone_again_does_not_wait_for_a_repair(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        write(running)
        (member,) = running.members
        run(running, f"raftctl member remove {run(running, f'{ADD_VOTER} --learner').split()[1]}")
        member.stop()
        segments(member)[0].unlink()
        assert SALVAGE_REMEDY in refusal(member)


def test_the_doctor_reports_a_lost_quorum_if_only_a_learner_answers(sole: Cluster) -> None:
    (voter,) = sole.members
    with voter.client() as client:
        learner, _ = add(sole, client, "learner", learner=True)
    wait_log(learner, "ready to serve")
    voter.kill()
    assert "no-quorum" in [one["code"] for one in doctor(f"{voter.endpoint},{learner.endpoint}")["findings"]]
