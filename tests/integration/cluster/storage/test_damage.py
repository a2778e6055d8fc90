"""Damaged files of a store give DATA_LOSS or a refusal to start, with the file and the remedy: never a wrong answer.

Guarantees: damage-contained.
"""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import ClientError, Key, Put, rpcs
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.store.engine import MANIFEST
from raftkv.store.engine.files import OVERWRITE_REMEDY
from tests.integration.cluster.store_files import (
    VALUE,
    contents,
    damage_value,
    flip_bit,
    flush,
    segments,
    store_of,
    wait_tidy,
)
from tests.support.builders.restoring import raftctl
from tests.support.membership import add
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.watching import Stream

REMEDY = "`raftctl member remove"


def check_message(message: str, path: Path) -> None:
    assert f"the store is damaged: {path} " in message
    assert REMEDY in message


def check_key(message: str, path: Path) -> None:
    check_message(message, path)
    assert "in a value of key 'k/bad'" in message


@pytest.fixture(scope="module")
def damaged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Process, Path]]:
    """A member that has started with a damaged value, and the file of that value."""
    with cluster(tmp_path_factory.mktemp("damaged"), 1) as one:
        (member,) = one.members
        with one.client() as client:
            client.put("k/a", "a")
            client.txn(then=[Put("k/bad", VALUE), Put("k/c", "c")])
        member.stop()
        path = damage_value(member)
        one.start()
        yield member, path


@pytest.mark.parametrize("call", ["get", "list", "compare", "hash"])
def test_a_call_that_needs_a_damaged_value_fails_with_data_loss(damaged: tuple[Process, Path], call: str) -> None:
    """Guarantees: damage-contained."""
    member, path = damaged
    with member.client() as client:
        calls: dict[str, Callable[[], object]] = {
            "get": lambda: client.get("k/bad"),
            "list": lambda: client.range(prefix="k/"),
            "compare": lambda: client.txn(when=[Key("k/bad").value == VALUE]),
            "hash": client.admin.hash_keys,
        }
        with pytest.raises(ClientError) as error:
            calls[call]()
    assert error.value.code == Code.DATA_LOSS
    check_key(error.value.message, path)
    wait_log(member, "in a value of key 'k/bad'")
    check_key(member.log(), path)


def test_a_watcher_that_needs_a_damaged_value_is_canceled(damaged: tuple[Process, Path]) -> None:
    member, path = damaged
    with Stream(member.endpoint) as stream:
        stream.create(key=b"k/bad", start_revision=3)
        assert stream.next().created
        answer = stream.next()
        assert (answer.canceled, len(answer.events)) == (True, 0)
        assert "code = DataLoss" in answer.cancel_reason
        check_key(answer.cancel_reason, path)
        stream.create(key=b"k/c", start_revision=3)
        assert stream.next().created
        assert [event.kv.value for event in stream.next().events] == [b"c"]


def test_a_damaged_value_is_not_backed_up(damaged: tuple[Process, Path], tmp_path: Path) -> None:
    """Guarantees: damage-contained."""
    member, path = damaged
    with member.client() as client, pytest.raises(ClientError) as error:
        client.admin.save_snapshot(tmp_path / "backup.db")
    assert error.value.code == Code.DATA_LOSS
    done = raftctl("--endpoints", member.endpoint, "snapshot", "save", str(tmp_path / "backup.db"))
    assert done.returncode != 0
    check_key(done.stderr.decode(), path)
    assert list(tmp_path.iterdir()) == []


def test_other_keys_are_served_beside_a_damaged_value(damaged: tuple[Process, Path]) -> None:
    with damaged[0].client() as client:
        with pytest.raises(ClientError):
            client.get("k/bad")
        client.put("new", "new")
        assert [item and item.value for item in map(client.get, ("k/a", "k/c", "new"))] == [b"a", b"c", b"new"]
        assert client.count("k/") == 3


def test_a_damaged_value_is_neither_rewritten_nor_sent_until_it_has_been_replaced(tmp_path: Path) -> None:
    """Guarantees: damage-contained."""
    with cluster(tmp_path, 1, "--snapshot-count", "5", "--snapshot-catchup-entries", "1") as one:
        (leader,) = one.members
        with leader.client() as client:
            client.txn(then=[Put("k/bad", VALUE), Put("key", "dead after the compaction")])
            for number in range(20):
                client.put("key", str(number))
            wait_log(leader, "compacted the log")
            path = damage_value(leader)
            client.admin.compact(client.put("key", "more"), physical=True)
            with pytest.raises(ClientError) as error:
                client.admin.defragment()
            assert error.value.code == Code.DATA_LOSS
            check_key(error.value.message, path)
            learner, _ = add(one, client, "m1", learner=True)
            wait_log(leader, "could not send a snapshot")
            check_key(next(line for line in leader.log().splitlines() if "could not send" in line), path)
            assert "continues from a snapshot" not in learner.log()
            client.put("k/bad", "replaced")
            client.admin.compact(client.put("key", "last"), physical=True)
            flush(leader)
        wait_log(learner, "continues from a snapshot")
        with learner.client() as client:
            assert [item.value for item in client.range(prefix="k/", serializable=True).items] == [b"replaced"]
        wait_tidy(learner)


def test_a_sole_member_can_be_backed_up_and_grow_after_following_its_advice(tmp_path: Path) -> None:
    backup = str(tmp_path / "backup.db")
    with cluster(tmp_path, 1, "--snapshot-count", "5", "--snapshot-catchup-entries", "1") as one:
        (member,) = one.members
        with member.client() as client:
            client.txn(then=[Put("k/bad", VALUE), Put("k/good", "good")])
            for number in range(20):
                client.put("key", str(number))
            wait_log(member, "compacted the log")
            damage_value(member)
            failed = raftctl("--endpoints", member.endpoint, "snapshot", "save", backup)
            assert OVERWRITE_REMEDY in failed.stderr.decode()
            wait_log(member, f"cannot be sent to it. If the error names a key, {OVERWRITE_REMEDY}")
            with pytest.raises(ClientError, match="the cluster would lose its quorum"):
                client.call(rpcs.MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=["http://127.0.0.1:1"]))

            with pytest.raises(ClientError):
                client.get("k/bad")
            client.put("k/bad", "replaced")
            revision = client.put("key", "last")
            assert raftctl("--endpoints", member.endpoint, "compaction", str(revision)).returncode == 0

            assert raftctl("--endpoints", member.endpoint, "snapshot", "save", backup).returncode == 0
        with one.add_member().client() as client:
            assert [item.value for item in client.range(prefix="k/").items] == [b"replaced", b"good"]


def test_a_compare_with_a_damaged_value_stops_the_only_member(new_one: Cluster) -> None:
    (member,) = new_one.members
    new_one.start()
    with member.client(timeout=5.0) as client:
        client.put("k/bad", VALUE)
        flush(member)
        path = damage_value(member)
        with pytest.raises(ClientError):
            client.txn(when=[Key("k/bad").value == VALUE], then=[Put("result", "equal")])
    # The entry is still in its log, so a restart must not skip it.
    for _ in range(2):
        assert member.wait() == 1
        check_key(member.log().splitlines()[-1], path)
        assert "Traceback" not in member.log()
        member.start()


DAMAGE: dict[str, tuple[bool, Callable[[Path], None], str]] = {
    "flipped manifest": (True, lambda path: flip_bit(path, -1), "fails its checksum"),
    "empty manifest": (True, lambda path: os.truncate(path, 0), "fails its checksum"),
    "missing manifest": (True, Path.unlink, "is missing"),
    "flipped index": (False, lambda path: flip_bit(path, -1), "fails the checksum of its index"),
    "truncated segment": (False, lambda path: os.truncate(path, path.stat().st_size - 1), "is truncated"),
    "missing segment": (False, Path.unlink, "is missing"),
}
"""Whether the manifest or a segment is damaged, how, and the problem that the member reports."""


def test_a_member_with_a_damaged_manifest_or_index_refuses_to_start_and_changes_nothing(new_one: Cluster) -> None:
    (member,) = new_one.members
    new_one.start()
    with member.client() as client:
        client.put("key", VALUE)
    member.stop()
    # A start would remove this file, which a crash has left.
    (store_of(member) / "00000001-0000000000ff.seg").write_bytes(b"unfinished")
    for name, (in_manifest, damage, problem) in DAMAGE.items():
        path = store_of(member) / MANIFEST if in_manifest else segments(member)[0]
        intact = path.read_bytes()
        damage(path)
        before, logged = contents(member.data), len(member.log())
        member.start()
        assert member.wait() == 1, name
        [line] = member.log()[logged:].splitlines()
        assert (str(path) in line, problem in line, "remove the member" in line or REMEDY in line) == (True,) * 3, line
        assert contents(member.data) == before, name
        path.write_bytes(intact)
    new_one.start()
    wait_tidy(member)
    with member.client() as client:
        assert [item.value for item in client.scan()] == [VALUE]
