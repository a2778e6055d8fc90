"""A leader's clock is wrong. No history is deleted, and `--time` is exact or refused.

Guarantees: exact-restores.
"""

import time
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.backup.archive import Bucket, Catalog, format_time
from raftkv.backup.archiver import Problem
from raftkv.testing import until
from tests.integration.backup.operating import (
    ExportRefused,
    check_backup_works,
    elect,
    export,
    flags,
    reported,
    wait_checked,
)
from tests.integration.cluster.archives import put
from tests.support.faults.wrong_clock import WrongClock
from tests.support.programs.processes import Cluster, wait_log
from tests.support.remedies import finding, wait_gone

YEAR_SECONDS = 365 * 24 * 3600


@pytest.fixture
def error_seconds(bucket: Bucket) -> int:
    """A large error of a clock with which the archive still works. S3 refuses requests from 15 minutes on."""
    return 12 * 60 if bucket.url.startswith("s3:") else YEAR_SECONDS


class Moment(NamedTuple):
    """A real time at which the key "k" had a value that it had at no other."""

    time_us: int
    revision: int
    value: bytes


def pass_moment(running: Cluster, value: bytes) -> Moment:
    """Write a value and overwrite it. Return a moment in between, once the leader has checked its backup."""
    leader = running.leader()
    with leader.client() as client:
        wait_checked(leader, 1)
        revision = client.put("k", value)
        moment = Moment(time.time_ns() // 1000, revision, value)
        wait_checked(leader, client.put("k", "overwritten"))
    return moment


def check_exact(bucket: Bucket, moment: Moment) -> None:
    assert export(bucket, "--time", format_time(moment.time_us))[b"k"] == moment.value


def check_only_by_revision(bucket: Bucket, moment: Moment) -> None:
    with pytest.raises(ExportRefused, match=r"(cannot resolve|does not cover) .*--rev \d+"):
        export(bucket, "--time", format_time(moment.time_us))
    assert export(bucket, "--rev", str(moment.revision))[b"k"] == moment.value


@pytest.mark.parametrize(
    ("storage", "way"),
    [
        pytest.param("directory", "restarted", marks=pytest.mark.soak),
        ("s3", "stepped"),
        pytest.param("directory", "stepped", marks=pytest.mark.soak),
        pytest.param("s3", "restarted", marks=pytest.mark.soak),
    ],
    indirect=["storage"],
)
def test_a_wrong_clock_deletes_nothing_and_shifts_no_time(
    way: str, bucket: Bucket, error_seconds: int, tmp_path: Path
) -> None:
    with Cluster(tmp_path, 1, *flags(bucket), "--backup-retention", "10m") as running:
        (member,) = running.members
        clock = WrongClock(member, -error_seconds)

        def set_clock(offset_seconds: int) -> None:
            if way == "restarted":
                clock.stop_member()
            clock.set(offset_seconds)
            running.start()

        running.start()
        behind = pass_moment(running, b"behind")
        set_clock(0)
        # Each jump forwards makes a base backup due. After the next jump, this one seems older than the retention.
        wait_log(member, "archived a base backup", 2)
        right = pass_moment(running, b"right")
        set_clock(error_seconds)
        wait_log(member, "archived a base backup", 3)
        ahead = pass_moment(running, b"ahead")
        wait_checked(member, put(running, "another round"))
        set_clock(0)
        corrected = pass_moment(running, b"corrected")
        reported(member, Problem.FUTURE, "can only be restored by revision")
        until(lambda: way == "restarted" or member.log().count("the clock has jumped") >= 3, "all jumps are logged")
        clock.stop_member()

    assert Catalog.read(bucket).spans[0].first.revision == 1
    for moment in (behind, ahead):
        check_only_by_revision(bucket, moment)
    for moment in (right, corrected):
        check_exact(bucket, moment)


def test_a_leader_whose_clock_differs_records_no_times(bucket: Bucket, error_seconds: int, tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, *flags(bucket)) as running:
        leader = running.members[0]
        clock = WrongClock(leader, -error_seconds)
        running.start()
        elect(running, leader)
        reported(leader, Problem.CLOCK, "Until the clocks are synchronised")
        wrong = pass_moment(running, b"wrong")

        clock.set(0)
        check_backup_works(running, bucket)
        check_exact(bucket, pass_moment(running, b"synchronised"))
        check_only_by_revision(bucket, wrong)
        # The leader's clock has shown this time, but the cluster did not exist then.
        check_only_by_revision(bucket, wrong._replace(time_us=wrong.time_us - error_seconds * 1_000_000))
        clock.stop_member()


@pytest.mark.parametrize("storage", ["directory"], indirect=True)
def test_a_sole_member_with_a_wrong_clock_verifies_and_is_reported(bucket: Bucket, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *flags(bucket, key=None)) as running:
        (member,) = running.members
        clock = WrongClock(member, -YEAR_SECONDS)
        running.start()
        assert "days behind this machine's" in finding(member.endpoint, "backup-clock")["summary"]
        wait_checked(member, 1, "verified")
        clock.set(0)
        wait_gone(member.endpoint, "backup-clock")
        clock.stop_member()


@pytest.mark.parametrize("storage", ["s3"], indirect=True)
def test_a_clock_that_s3_refuses_is_named_as_the_cause(bucket: Bucket, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *flags(bucket)) as running:
        (member,) = running.members
        clock = WrongClock(member, YEAR_SECONDS)
        running.start()
        put(running, "during")
        reported(member, Problem.UNREACHABLE, "synchronise this machine's clock")
        clock.set(0)
        check_backup_works(running, bucket)
        clock.stop_member()
