"""Real members are upgraded to a version with a newer log operation, and rolled back in time or too late.

Guarantees: rolling-upgrades.
"""

import shutil
import sys
from pathlib import Path

import pytest

from raftkv import __version__
from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import ClientError
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.cluster_version import SUPPORTED_VERSION as OLD
from raftkv.raft import EntryKind
from raftkv.supervision.program import RAFTKV
from raftkv.testing import Program, until
from tests.integration.cluster.store_files import append_to_log
from tests.integration.upgrade.newer import KEY, VERSION
from tests.integration.upgrade.steps import files, load, metrics, run, wait_version
from tests.support.builders.salvaging import Source, keys_at
from tests.support.builders.salvaging import load as load_snapshot
from tests.support.paths import ROOT
from tests.support.programs import raftctl as programs
from tests.support.programs.processes import START_SECONDS, Process, cluster
from tests.support.remedies import advised, wait_gone

NEWER = Program.python("tests.integration.upgrade.newer", PYTHONPATH=str(ROOT))
NEW = OLD + 1
TOO_NEW = f"has cluster version {NEW}, but this release of raftkv supports only cluster versions up to {OLD}"


def versions(member: Process) -> list[str]:
    return sorted(labels["version"] for labels, _ in metrics(member).samples("raftkv_member_cluster_version"))


def check_refused(member: Process) -> None:
    with member.client() as client, pytest.raises(ClientError, match=f"append needs cluster version {NEW}"):
        client.put(KEY, "too early")


def refusal(member: Process) -> str:
    """Start a member with this version, which must exit. Return what it has printed."""
    known = len(member.log())
    member.start(RAFTKV)
    assert member.wait() == 1
    assert "Traceback" not in member.log()
    return member.log()[known:]


def test_a_rolling_upgrade_with_a_rollback_loses_no_write(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as running:
        first, second, third = running.members
        # A new cluster begins with the lowest cluster version. Its confirmations must not be counted below.
        wait_version(OLD, *running.members)
        with load(running) as acknowledged:

            def step(member: Process, program: Program) -> None:
                run(member, program)
                count = len(acknowledged)
                until(lambda: len(acknowledged) > count + 30, "writes are acknowledged", START_SECONDS)

            step(first, NEWER)
            step(second, NEWER)
            check_refused(first)
            assert versions(second) == sorted([__version__, VERSION, VERSION])
            doctor = " ".join(advised(running.endpoints, "versions", Remedy.FINISH_UPGRADE)["evidence"])
            assert f"m0 runs raftkv {VERSION}" in doctor
            assert f"m2 runs raftkv {__version__}" in doctor

            # The last member is upgraded while the first is down for its rollback, so all have published the new
            # cluster version.
            first.stop()
            step(third, NEWER)
            applied = "etcd_server_apply_duration_seconds_count"
            until(
                lambda: metrics(third).total(applied, op="ClusterVersionConfirmation") >= 2,
                "two confirm",
                START_SECONDS,
            )
            assert versions(third) == [VERSION] * 3
            check_refused(third)
            step(first, RAFTKV)
            assert versions(first) == sorted([__version__, VERSION, VERSION])
            check_refused(third)

            step(first, NEWER)
            wait_version(NEW, *running.members)
            for member in running.members:
                with member.client() as client:
                    client.put(KEY, member.name)
            wait_gone(running.endpoints, "versions")

        for member in running.members:
            with member.client() as client:
                found = {item.key: (item.value.decode(), item.revision) for item in client.scan()}
            assert found[KEY][0] == "m0m1m2"
            assert [key for key, revision in acknowledged.items() if found.get(key) != (key, revision)] == []
            # Members compare their state at each start, also with those of the other version.
            assert "differ" not in member.log()
            assert not (member.data / "member/quarantine").exists()


def test_an_older_version_refuses_the_data_and_the_cluster_and_destroys_nothing(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin", program=NEWER) as running:
        member, other, _ = running.members
        wait_version(NEW, member, other)
        with other.client() as client:
            ids = [one.id for one in client.admin.members()]
            member.stop()
            before = files(member)
            assert f"store/manifest {TOO_NEW}" in refusal(member)
            assert files(member) == before

            shutil.move(member.data / "member/store", tmp_path / "store")
            assert f"the manifest of the snapshot {TOO_NEW}" in refusal(member)
            shutil.rmtree(member.data / "member/store", ignore_errors=True)
            shutil.move(tmp_path / "store", member.data / "member/store")

            shutil.move(member.data, tmp_path / "data")
            assert TOO_NEW in refusal(member)
            assert {path.name for path in member.data.rglob("*") if path.is_file()} == {"took-part"}
            shutil.rmtree(member.data)
            shutil.move(tmp_path / "data", member.data)
            run(member, NEWER)
            assert [one.id for one in client.admin.members()] == ids

            added = running.new_member("added")
            client.admin.add_member(added.peer_url, learner=True)
            assert TOO_NEW in refusal(added)
            assert not added.data.exists()


def unknown_proposal() -> log_pb2.Proposal:
    request = rpc_pb2.PutRequest(key=KEY.encode(), value=b"new").SerializeToString()
    # Field 9999, which only the newer version has.
    return log_pb2.Proposal.FromString(b"\xfa\xf0\x04" + bytes([len(request)]) + request)


@pytest.mark.soak
def test_a_member_that_meets_an_unknown_entry_applies_it_after_an_upgrade(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        (member,) = running.members
        member.stop()
        append_to_log(member, EntryKind.NORMAL, log_pb2.Batch(proposals=[unknown_proposal()]).SerializeToString())
        assert "upgrade this member, and start it with the same data directory" in refusal(member)
        run(member, NEWER)
        with member.client() as client:
            assert client.get(KEY).value == b"new"


def test_a_log_with_an_unknown_entry_is_salvaged_by_a_newer_raftctl(tmp_path: Path) -> None:
    source, file = Source(tmp_path / "data"), tmp_path / "salvaged.db"
    source.put(KEY.encode(), b"old, ")
    source.add(unknown_proposal())
    source.close()
    command = ("snapshot", "salvage", str(source.root), str(file))
    assert "use a newer raftctl" in programs.raftctl(*command).stderr
    assert not file.exists()
    newer = [sys.executable, "-m", "tests.integration.upgrade.newer", "raftctl"]
    done = programs.run([*newer, *command], PYTHONPATH=str(ROOT))
    assert done.status == 0, done.stderr
    assert keys_at(load_snapshot(file))[KEY.encode()].value == b"old, new"
