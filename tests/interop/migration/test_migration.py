"""A snapshot of etcd is restored to raftkv. All data that clients can read is compared.

Guarantees: exact-restores.
"""

import json
import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.client import Client, Event, Item, LeaseInfo, Refused, WatchCompacted, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from tests.interop.migration.sample_data import KEYS, LEASES, REVOKED, fill
from tests.interop.oracle import started_etcd_endpoint
from tests.support.builders.restoring import all_keys, changes, raftctl, restored
from tests.support.programs import etcd_programs, zygote
from tests.support.programs.processes import Cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS

pytestmark = [
    etcd_programs.required,
    pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed"),
]


class Source(NamedTuple):
    """A snapshot of an etcd, and the data that clients read from that etcd."""

    file: Path
    revision: int
    compacted: int
    past: dict[int, list[Item[bytes]]]
    events: list[Event[bytes]]
    leases: list[LeaseInfo]


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Source:
    directory = tmp_path_factory.mktemp("etcd")
    with started_etcd_endpoint(directory) as endpoint, Client(endpoint, timeout=60.0) as client:
        compacted = fill(client, random.Random(4))
        revision = client.admin.status().revision
        revisions = [compacted, compacted + 1, (compacted + revision) // 2, revision - 1, revision]
        past = {one: all_keys(client, one) for one in revisions}
        events = changes(client, compacted, revision)
        leases = [client.lease_info(lease, keys=True) for lease in LEASES]
        file = save(endpoint, directory)
    assert len(past[revision]) > KEYS * 0.8
    return Source(file, revision, compacted, past, events, leases)


def save(endpoint: str, directory: Path) -> Path:
    etcdctl(endpoint, "snapshot", "save", str(directory / "etcd.db"))
    return directory / "etcd.db"


def etcdctl(endpoint: str, *arguments: str) -> bytes:
    command = ["etcdctl", "--endpoints", endpoint, *LONG_TIMEOUTS, *arguments]
    done = subprocess.run(command, capture_output=True, timeout=180, check=True, env={**os.environ, "ETCDCTL_API": "3"})
    return done.stdout


@pytest.fixture(scope="module")
def migrated(source: Source, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with restored(tmp_path_factory.mktemp("raftkv"), 1, source.file) as running:
        yield running


@pytest.fixture(scope="module")
def client(migrated: Cluster) -> Iterator[Client]:
    with migrated.client() as client:
        yield client


def test_all_keys_are_equal_at_every_revision(source: Source, client: Client) -> None:
    """Compares key, value, version, lease, create and mod revision."""
    for revision, expected in source.past.items():
        assert all_keys(client, revision) == expected, revision
    assert all_keys(client) == source.past[source.revision]
    assert client.admin.status().revision == source.revision + SKIPPED_REVISIONS


def test_compacted_revisions_are_still_compacted(source: Source, client: Client) -> None:
    with pytest.raises(Refused, match="required revision has been compacted"):
        client.range("\0", "\0", revision=source.compacted - 1)
    with pytest.raises(WatchCompacted) as refusal:
        changes(client, source.compacted - 1, source.revision)
    assert refusal.value.compact_revision == source.compacted
    with pytest.raises(Refused, match="required revision has been compacted"):
        client.admin.compact(source.compacted)


def test_a_watch_receives_the_same_events_as_from_etcd(source: Source, client: Client) -> None:
    assert len(source.events) > 1_000
    assert changes(client, source.compacted, source.revision) == source.events


def test_leases_keep_their_keys_and_ttls(source: Source, client: Client) -> None:
    for expected in source.leases:
        found = client.lease_info(expected.id, keys=True)
        assert (found.ttl, found.keys) == (expected.ttl, expected.keys)
        assert found.remaining > 0
    assert client.lease_info(REVOKED) is None
    assert sum(len(one.keys) for one in source.leases) > 100
    assert set(client.lease_ids()) == set(LEASES)


def test_the_history_continues(source: Source, tmp_path: Path) -> None:
    """A write gets the revision after the gap, an updated key the next version, and a lease keeps its keys."""
    with (
        restored(tmp_path, 1, source.file) as running,
        running.client() as client,
    ):
        before = source.past[source.revision][-1]
        assert client.put(before.key, "new") == source.revision + SKIPPED_REVISIONS + 1
        after = client.get(before.key)
        assert after is not None
        assert (after.version, after.create_revision) == (before.version + 1, before.create_revision)
        attached = list(source.leases[0].keys)
        client.revoke_lease(LEASES[0])
        assert all(client.get(key) is None for key in attached)
        running.members[0].kill()
        running.members[0].start()
        running.wait_ready(running.members[0])
        assert client.admin.status().revision == source.revision + SKIPPED_REVISIONS + 2


def test_a_snapshot_is_restored_to_three_members(source: Source, tmp_path: Path) -> None:
    with restored(tmp_path, 3, source.file) as running:
        hashes = set()
        for member in running.members:
            with member.client() as client:
                assert all_keys(client) == source.past[source.revision]
                answer = client.call(rpcs.HASH_KV, pb.HashKVRequest())
                hashes.add((answer.hash, answer.compact_revision))
        assert len(hashes) == 1


def test_the_status_of_a_snapshot_matches_etcdutl(source: Source) -> None:
    status = ("snapshot", "status", str(source.file))
    for form in ("json", "fields", "table"):
        theirs = etcd_programs.run("etcdutl", *status, "-w", form)
        assert raftctl(*status, "-w", form).stdout == theirs
    assert raftctl(*status).stdout == etcd_programs.run("etcdutl", *status)


GETS = [
    ("/registry/k00", "--prefix"),
    ("/registry/k00", "--prefix", "--keys-only", "--limit", "7"),
    ("/registry/k01", "--prefix", "--sort-by", "MODIFY", "--order", "DESCEND", "--limit", "3"),
    ("/large/", "--prefix", "--sort-by", "VALUE", "--order", "DESCEND", "--limit", "2", "--keys-only"),
    ("/registry/k00100", "/registry/k00200", "--count-only"),
    ("/large/2", "--print-value-only"),
    ("/large/2", "--hex"),
    ("/registry/k02990", "--from-key", "-w", "json"),
    ("/registry/k00042", "-w", "fields"),
    ("nothing",),
]


@pytest.mark.parametrize("arguments", GETS, ids=lambda arguments: " ".join(arguments))
def test_a_snapshot_can_be_read_like_a_server(source: Source, migrated: Cluster, arguments: tuple[str, ...]) -> None:
    revision = ("--rev", str(source.revision - 50))
    served = zygote.raftctl("get", *arguments, *revision, "--endpoints", migrated.endpoints)
    read = zygote.raftctl("get", "--from", str(source.file), *arguments, *revision)
    assert read.status == served.status == 0, read.stderr
    skipped = b"%d" % (source.revision + SKIPPED_REVISIONS), b"%d" % source.revision
    assert without_header(read.stdout) == without_header(served.stdout.replace(*skipped))


def without_header(printed: bytes) -> object:
    """Remove the member and term, which a file does not have."""
    if printed.startswith(b"{"):
        answer = json.loads(printed)
        answer["header"] = {"revision": answer["header"]["revision"]}
        return answer
    return [line for line in printed.splitlines() if not line.startswith((b'"ClusterID', b'"MemberID', b'"RaftTerm'))]


def test_reading_a_compacted_or_future_revision_of_a_snapshot_fails(source: Source) -> None:
    for revision in (source.compacted - 1, source.revision + 1):
        done = raftctl("get", "a", "--from", str(source.file), "--rev", str(revision))
        assert done.returncode == 1
        assert f"has revisions {source.compacted} to {source.revision}, but not {revision}" in done.stderr.decode()


def test_users_keep_their_passwords_and_permissions(tmp_path: Path) -> None:
    with started_etcd_endpoint(tmp_path) as endpoint:
        for arguments in (
            ("put", "/open/a", "1"),
            ("put", "/secret/a", "2"),
            ("user", "add", "root:s3cret"),
            ("user", "add", "reader:s3cret-word"),
            ("role", "add", "reading"),
            ("role", "grant-permission", "reading", "read", "/open/", "--prefix=true"),
            ("user", "grant-role", "reader", "reading"),
            ("auth", "enable"),
            ("--user", "root:s3cret", "snapshot", "save", str(tmp_path / "s")),
        ):
            etcdctl(endpoint, *arguments)
    with restored(tmp_path / "r", 1, tmp_path / "s", auth=True) as running:
        endpoint = running.endpoints
        assert b"root\n" in etcdctl(endpoint, "--user", "root:s3cret", "user", "list")
        assert etcdctl(endpoint, "--user", "reader:s3cret-word", "get", "/open/a") == b"/open/a\n1\n"
        for arguments in (
            ("get", "/open/a"),
            ("--user", "reader:s3cret-wrong", "get", "/open/a"),
            ("--user", "reader:s3cret-word", "get", "/secret/a"),
        ):
            with pytest.raises(subprocess.CalledProcessError):
                etcdctl(endpoint, *arguments)
