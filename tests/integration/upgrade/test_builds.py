"""The checkout meets real builds of earlier commits, each with the dependencies of its own lock file."""

import shutil
import sys
from pathlib import Path

import pytest

from raftkv.protocol.cluster_version import SUPPORTED_VERSION
from raftkv.supervision.program import RAFTKV
from raftkv.testing import Program, until
from tests.integration.upgrade.steps import cluster_version, files, load, run
from tests.support.builders.restoring import restored
from tests.support.paths import ROOT
from tests.support.programs import installation
from tests.support.programs.processes import STABLE_LEADER, START_SECONDS, cluster, wait_log
from tests.support.programs.zygote import raftctl

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]

PINNED = "7c1e6fa1b4084675d29e25512e870bf8d55e6589"
"""The first commit with cluster version 2. If the upgrade fails, follow docs/decisions/0032 instead of moving this."""
TOO_OLD = "9e0f085c2fe253899b8617560c5745fdb435092a"
"""A late commit with cluster version 1. Its store has the same format as that of `PINNED`."""
COMPARED = "compared with"


def build(commit: str, directory: Path) -> Program:
    """Install a commit in a new directory, as plain Python."""
    directory.mkdir()
    try:
        installation.run("git", "archive", "-o", directory / "tar", commit, "raftkv", "requirements", cwd=ROOT)
    except AssertionError as error:
        pytest.fail(f"cannot read commit {commit}: use a full clone, or run `git fetch --unshallow`. {error}")
    installation.run("tar", "xf", "tar", cwd=directory)
    installation.run(sys.executable, "-m", "venv", "--without-pip", "venv", cwd=directory)
    lock = directory / "requirements/run.lock"
    installation.Installation(directory / "venv").pip("install", "--require-hashes", "-r", lock)
    return Program([str(directory / "venv/bin/python"), "-P", "-m", "raftkv"], {"PYTHONPATH": str(directory)})


def test_an_upgrade_from_the_pinned_commit_loses_no_write(tmp_path: Path) -> None:
    pinned = build(PINNED, tmp_path / "pinned")
    with cluster(tmp_path, 3, program=pinned) as running:
        first, second, third = running.members
        with running.client() as client:
            client.lease(3600, lease_id=7).abandon()
            client.put("leased", "v", lease=7)
        with load(running) as acknowledged:
            for member, program in (
                (first, RAFTKV),
                (first, pinned),
                *((one, RAFTKV) for one in (first, second, third)),
            ):
                member.stop()
                comparisons = member.log().count(COMPARED)
                run(member, program)
                # After each start, all members compare the hashes of their whole state.
                wait_log(member, COMPARED, comparisons + 1)
                goal = len(acknowledged) + 300
                until(lambda goal=goal: len(acknowledged) > goal, "writes are acknowledged", START_SECONDS)
        until(lambda: cluster_version(first) == SUPPORTED_VERSION, "the cluster version is the newest", START_SECONDS)

        hashes = set()
        for member in running.members:
            with member.client() as client:
                found = {item.key: (item.value.decode(), item.revision) for item in client.scan()}
                assert [key for key, revision in acknowledged.items() if found.get(key) != (key, revision)] == []
                assert client.lease_info(7, keys=True).keys == ["leased"]
                assert client.admin.alarms() == []
                hashes.add(client.admin.hash_keys(revision=max(acknowledged.values())).hash)
            assert "differ" not in member.log()
            assert not (member.data / "member/quarantine").exists()
        assert len(hashes) == 1


def test_snapshots_pass_between_builds_with_and_without_compression(tmp_path: Path) -> None:
    pinned = build(PINNED, tmp_path / "pinned")
    flags = "--snapshot-count=20", "--snapshot-catchup-entries=5", *STABLE_LEADER
    for name, sender, receiver in (("to", RAFTKV, pinned), ("from", pinned, RAFTKV)):
        with cluster(tmp_path / name, 3, *flags, program=sender) as running:
            leader = running.leader()
            absent, _ = running.others(leader)
            absent.stop()
            with leader.client() as client:
                for number in range(100):
                    client.put(str(number), "v" * 10_000)
            wait_log(leader, "compacted the log up to")
            run(absent, receiver)
            wait_log(absent, "continues from a snapshot")
            with absent.client() as client:
                assert [item.value for item in client.scan()] == [b"v" * 10_000] * 100


@pytest.mark.parametrize("direction", ["upgrade", "downgrade"])
def test_a_mix_with_cluster_version_1_is_refused_and_a_snapshot_moves_the_data(tmp_path: Path, direction: str) -> None:
    old, snapshot = build(TOO_OLD, tmp_path / "old"), tmp_path / "snapshot.db"
    own, other = (old, RAFTKV) if direction == "upgrade" else (RAFTKV, old)
    with cluster(tmp_path, 3, "--auto-rejoin", program=own) as running:
        member = running.members[0]
        with running.client() as client:
            client.put("key", "value")
            ids = [one.id for one in client.admin.members()]
        member.stop()
        before = files(member)
        member.start(other)
        assert member.wait() == 1
        assert "format version" in member.log()
        assert files(member) == before

        shutil.move(member.data, tmp_path / "data")
        member.start(other)
        assert member.wait() == 1
        assert "has cluster version" in member.log()
        shutil.rmtree(member.data)
        shutil.move(tmp_path / "data", member.data)

        run(member, own)
        with member.client() as client:
            assert [one.id for one in client.admin.members()] == ids
            assert client.admin.alarms() == []
        assert raftctl("--endpoints", member.endpoint, "snapshot", "save", str(snapshot)).status == 0
    (tmp_path / "new").mkdir()
    with restored(tmp_path / "new", 1, snapshot) as running, running.client() as client:
        assert client.get("key").value == b"value"
