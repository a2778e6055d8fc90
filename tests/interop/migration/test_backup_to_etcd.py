"""A backup is moved from etcd to raftkv and back with the official tools. Clients see the same data each time.

Guarantees: exact-restores.
"""

import contextlib
import json
import random
import shlex
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.backup.snapshot.etcd_file import EtcdFile, EtcdRecord
from raftkv.client import Client, Delete, Event, Item, LeaseInfo, Put, Refused, rpcs
from raftkv.pb import rpc_pb2
from tests.interop.migration.sample_data import LEASES, REVOKED, change, fill
from tests.support.builders.restoring import all_keys, changes, restored
from tests.support.programs.etcd_programs import required, run, serving
from tests.support.programs.processes import Cluster, Process
from tests.support.programs.zygote import raftctl

pytestmark = required

PUT_AND_DELETE = rpc_pb2.TxnRequest(
    success=[
        {"request_put": {"key": b"z", "value": b"leaked"}},
        {"request_delete_range": {"key": b"z", "range_end": b"\0"}},
    ]
)
"""A transaction that deletes the key that it puts. etcd's check for duplicates misses a range without an end."""


class Content(NamedTuple):
    """The contents of a store as clients see them."""

    revision: int
    hash: int
    past: dict[int, list[Item[bytes]]]
    """All keys at some revisions since the compaction."""
    events: list[Event[bytes]]
    leases: list[tuple[int, int, list[str]]]


def content(client: Client, endpoint: str, compacted: int) -> Content:
    revision = client.admin.status().revision
    with pytest.raises(Refused, match="required revision has been compacted"):
        client.range("\0", "\0", revision=compacted - 1)
    return Content(
        revision,
        json.loads(run("etcdctl", "--endpoints", endpoint, "endpoint", "hashkv", "-w", "json"))[0]["HashKV"]["hash"],
        {one: all_keys(client, one) for one in (compacted, compacted + 1, revision - 100, revision)},
        # etcd does not have the previous values of changes at the compacted revision.
        changes(client, compacted + 1, revision),
        [(one.id, one.ttl, one.keys) for one in attached(client) if one],
    )


def attached(client: Client) -> Iterator[LeaseInfo | None]:
    return (client.lease_info(lease, keys=True) for lease in (*LEASES, REVOKED))


def add_users(endpoint: str) -> None:
    for arguments in (
        ("user", "add", "root:s3cret"),
        ("user", "grant-role", "root", "root"),
        ("user", "add", "reader:s3cret-word"),
        ("role", "add", "reading"),
        ("role", "grant-permission", "reading", "read", "/large/", "--prefix=true"),
        ("user", "grant-role", "reader", "reading"),
    ):
        run("etcdctl", "--endpoints", endpoint, *arguments)


@pytest.fixture
def unstarted() -> Iterator[Callable[[Path], Process]]:
    """A function that returns the only member of a new cluster in a directory."""
    with contextlib.ExitStack() as stack:
        yield lambda directory: stack.enter_context(Cluster(directory, 1)).members[0]


def test_a_backup_is_moved_from_etcd_to_raftkv_and_back(tmp_path: Path, unstarted: Callable[[Path], Process]) -> None:
    rng = random.Random(7)
    first, last = unstarted(tmp_path / "first"), unstarted(tmp_path / "last")
    with serving(first), first.client() as client:
        compacted = fill(client, rng)
        add_users(first.endpoint)
        expected = content(client, first.endpoint, compacted)
        run("etcdctl", "--endpoints", first.endpoint, "snapshot", "save", tmp_path / "first.db")
    same_revision = tmp_path / "first.db", "--bump-revision", "0"
    with restored(tmp_path / "raftkv", 1, *same_revision) as running, running.client() as client:
        assert content(client, running.endpoints, compacted) == expected
        # The revoked lease is granted again, and keys are attached to it.
        client.lease(5_000, lease_id=REVOKED)
        change(client, rng, 20)
        compacted += 10
        client.admin.compact(compacted, physical=True)
        expected = content(client, running.endpoints, compacted)
        run("etcdctl", "--endpoints", running.endpoints, "snapshot", "save", tmp_path / "back.db")
    status = json.loads(run("etcdutl", "snapshot", "status", tmp_path / "back.db", "-w", "json"))
    assert status["revision"] == expected.revision
    settings = dict(zip(last.arguments[::2], last.arguments[1::2], strict=True))
    flags = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
    run(
        "etcdutl",
        "snapshot",
        "restore",
        tmp_path / "back.db",
        *(word for one in flags for word in (one, settings[one])),
    )
    with serving(last), last.client() as client:
        assert content(client, last.endpoint, compacted) == expected
        assert client.put("/large/0", "again") == expected.revision + 1
        client.revoke_lease(LEASES[0])
        assert all(client.get(key) is None for key in expected.leases[0][2])
        run("etcdctl", "--endpoints", last.endpoint, "--user", "root:s3cret", "auth", "enable")
        with last.client(user="reader", password="s3cret-word") as reader:
            kv = reader.get("/large/0")
            assert kv is not None
            assert kv.value == b"again"
            with pytest.raises(Refused, match="permission denied"):
                reader.put("/large/0", "mine")


def test_a_member_started_on_etcds_data_shows_the_command_that_imports_it(
    tmp_path: Path, unstarted: Callable[[Path], Process]
) -> None:
    member = unstarted(tmp_path / "data")
    with serving(member), member.client() as client:
        client.put("/registry/hello", "world")
    before = {path: path.stat().st_mtime_ns for path in member.data.rglob("*")}
    member.start()
    assert member.wait() == 1
    assert {path: path.stat().st_mtime_ns for path in member.data.rglob("*")} == before
    command = shlex.split(member.log().splitlines()[-1].split("`")[1])
    assert command[0] == "raftctl"
    done = raftctl(*command[1:])
    assert done.status == 0, done.stderr
    member.set_flag("--data-dir", next(word for word in command if word.startswith("--data-dir=")).partition("=")[2])
    member.start()
    try:
        with member.client() as client:
            found = client.get("/registry/hello")
            assert found is not None
            assert found.value == b"world"
    finally:
        member.signal(signal.SIGTERM)
        assert member.wait() == 0


def histories_in_snapshots(member: Process, directory: Path) -> list[list[EtcdRecord]]:
    """Compact at changes of several kinds, and return the records of a snapshot after each compaction."""
    changes: list[Callable[[Client], object]] = [
        lambda client: client.delete("secret/0"),
        lambda client: client.put("secret/1", "replaced"),
        lambda client: client.txn(then=[Put("secret/2", "replaced"), Delete("secret/3"), Put("new", "value")]),
        lambda client: client.call(rpcs.TXN, PUT_AND_DELETE),
        lambda client: client.delete(prefix="secret/"),
    ]
    found = []
    with member.client() as client:
        for number in range(6):
            client.put(f"secret/{number}", "leaked")
        for apply in changes:
            apply(client)
            client.admin.compact(client.admin.status().revision, physical=True)
            run("etcdctl", "--endpoints", member.endpoint, "snapshot", "save", str(directory / "saved"))
            with EtcdFile(str(directory / "saved")) as file:
                found.append(list(file.records()))
    return found


def test_a_snapshot_has_the_records_of_etcds_after_a_compaction(
    tmp_path: Path, unstarted: Callable[[Path], Process]
) -> None:
    theirs, ours = unstarted(tmp_path / "etcd"), unstarted(tmp_path / "raftkv")
    with serving(theirs):
        expected = histories_in_snapshots(theirs, tmp_path)
    ours.start()
    ours.wait_ready()
    assert histories_in_snapshots(ours, tmp_path) == expected
