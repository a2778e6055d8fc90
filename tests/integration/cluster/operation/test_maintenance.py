"""Maintenance of three members: leadership transfer, status, hashes and automatic compaction."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import ClientError, rpcs
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from tests.support.programs.processes import STABLE_LEADER, START_SECONDS, Cluster, Process, cluster


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("cluster"), 3, *STABLE_LEADER) as running:
        yield running


def member_id(member: Process) -> int:
    with member.client() as client:
        return client.admin.status().member_id


def move(member: Process, target: int) -> None:
    with member.client() as client:
        client.admin.move_leader(target)


def hashes(three: Cluster, revision: int) -> list[rpc_pb2.HashKVResponse]:
    """Return the hashes of all members, after each has applied the revision."""
    found = []
    for member in three.members:
        with member.client() as client:
            client.get("a linearizable read waits until this member has applied all entries")
            assert client.admin.status().revision >= revision
            found.append(client.call(rpcs.HASH_KV, rpc_pb2.HashKVRequest(revision=revision)))
    return found


def test_leadership_is_transferred_to_the_given_member(three: Cluster) -> None:
    leader = three.leader()
    target = next(member for member in three.members if member is not leader)
    move(leader, member_id(target))
    assert three.leader() is target
    with leader.client() as client:
        client.put("after", "the transfer")


def test_a_follower_cannot_transfer_leadership(three: Cluster) -> None:
    leader = three.leader()
    follower = next(member for member in three.members if member is not leader)
    assert transfer_error(follower, member_id(follower)) == (Code.FAILED_PRECONDITION, "etcdserver: not leader")


def transfer_error(member: Process, target: int) -> tuple[Code, str] | None:
    try:
        move(member, target)
    except ClientError as error:
        return error.code, error.message
    return None


def test_leadership_is_transferred_only_to_a_voter(three: Cluster) -> None:
    leader = three.leader()
    error = transfer_error(leader, 12345)
    assert error is not None
    assert error[1] == "etcdserver: bad leader transferee"


def test_transferring_leadership_to_the_leader_changes_nothing(three: Cluster) -> None:
    leader = three.leader()
    move(leader, member_id(leader))
    assert three.leader() is leader


def test_status_has_all_fields_that_etcd_sets(three: Cluster) -> None:
    leader = three.leader()
    with leader.client() as client:
        client.put("status", "x")
    leader_id = member_id(leader)
    for member in three.members:
        with member.client() as client:
            client.get("status")
            found = client.call(rpcs.STATUS, rpc_pb2.StatusRequest())
        assert (found.version, found.storageVersion) == ("3.7.0", "3.7.0")
        assert (found.leader, found.isLearner) == (leader_id, False)
        assert found.raftIndex >= found.raftAppliedIndex > 0
        assert found.raftTerm == found.header.raft_term > 0
        assert found.dbSize >= found.dbSizeInUse > 0
        assert found.dbSizeQuota == 2 << 30
        assert not found.errors
        assert found.HasField("downgradeInfo")
        assert not found.downgradeInfo.enabled


def test_hash_is_equal_on_all_members_and_changes_with_a_write(three: Cluster) -> None:
    before = distinct_hashes(three)
    assert len(before) == 1
    with three.client() as client:
        client.put("hashed", "now")
    after = distinct_hashes(three)
    assert len(after) == 1
    assert after != before


def test_the_hash_of_an_empty_store_is_not_zero(tmp_path: Path) -> None:
    """The tests of etcd treat 0 as a failure."""
    with cluster(tmp_path, 1) as one:
        assert distinct_hashes(one) != {0}


def distinct_hashes(running: Cluster) -> set[int]:
    found = set()
    for member in running.members:
        with member.client() as client:
            client.get("a linearizable read waits until this member has applied all entries")
            found.add(client.admin.hash_store())
    return found


def test_hashkv_is_equal_on_all_members_after_compaction_and_restart(three: Cluster) -> None:
    with three.client() as client:
        for number in range(30):
            client.put(f"key{number % 5}", f"value{number}" * 50)
            if number % 10 == 9:
                client.delete(prefix="key")
        last = client.put("last", "one")
    for revision in (last - 20, last):
        assert len({answer.hash for answer in hashes(three, revision)}) == 1
    with three.client() as client:
        client.admin.compact(last - 10, physical=True)
    follower = next(member for member in three.members if member is not three.leader())
    follower.kill()
    follower.start()
    three.wait_ready(follower)
    found = hashes(three, last)
    assert len({answer.hash for answer in found}) == 1
    assert {(answer.compact_revision, answer.hash_revision) for answer in found} == {(last - 10, last)}


def test_history_is_compacted_automatically(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--auto-compaction-retention=1s") as one, one.client() as client:
        first = client.put("key", "old")
        client.put("key", "new")
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                client.range("key", revision=first)
            except ClientError as error:
                assert error.code is Code.OUT_OF_RANGE
                break
            assert time.monotonic() < deadline
            time.sleep(0.1)
        found = client.get("key")
        assert found is not None
        assert found.value == b"new"
