"""Continuous backup to a real S3 server.

Guarantees: archive-lag, safe-edits.
"""

import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyrage import x25519

from raftkv.backup.archive import ArchiveError, BlockDecoder, Catalog, Target, export, open_bucket, verify
from raftkv.client import Client, Refused
from raftkv.testing import until
from tests.integration.cluster.archives import (
    lost_seconds,
    metric,
    seconds_not_exported,
    wait_archived,
    wait_for_more,
    writing,
)
from tests.support import secrets, users
from tests.support.builders.restoring import all_keys, restore_flags, restored
from tests.support.programs import etcd_programs
from tests.support.programs.processes import Cluster, cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.s3_server import BUCKET, S3Server, s3_server
from tests.support.programs.zygote import raftctl

LEASES = REVOKED, EARLY, LATE = 11, 12, 13


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with s3_server(tmp_path_factory.mktemp("s3")) as running:
        yield running


def contents(client: Client) -> dict[str, object]:
    """Return everything that a restore must bring back."""
    leases = [client.lease_info(lease, keys=True) for lease in LEASES]
    return {
        "keys": all_keys(client),
        "leases": [one and (one.id, one.ttl, sorted(one.keys)) for one in leases],
        "users": {user: client.auth.user_roles(user) for user in client.auth.users()},
        "roles": {role: client.auth.permissions(role) for role in client.auth.roles()},
        "authentication": client.auth.status().enabled,
    }


def fail_under_writes(running: Cluster, server: S3Server, url: str) -> list[bytes]:
    """Kill leaders and the server, and return the keys that were acknowledged meanwhile."""
    with writing(running) as writes:
        wait_for_more(writes)
        running.leader().kill()
        wait_for_more(writes)
        wait_archived(open_bucket(url), writes[-1].revision)
        running.start()

        server.freeze()
        wait_for_more(writes, 100)
        running.leader().stop()
        wait_for_more(writes)
        running.start()

        server.kill()
        until(lambda: metric(running.leader(), "failures_total"), "the leader notices that the server is down")
        server.start()
        running.leader().kill()
        wait_for_more(writes)
        running.start()
    return [one.key for one in writes]


@etcd_programs.required
def test_a_lost_cluster_is_restored_into_raftkv_and_etcd(server: S3Server, tmp_path: Path) -> None:
    """The logs and metrics of all members are also searched for the credentials (tests/support/secrets.py)."""
    key = x25519.Identity.generate()
    secrets.register(str(key))
    bucket, decoder, file = open_bucket(f"s3://{BUCKET}/cluster"), BlockDecoder([str(key)]), tmp_path / "exported.db"
    flags = ("--backup-url", bucket.url, "--backup-recipient", str(key.to_public()), *users.CHEAP)
    with cluster(tmp_path / "lost", 3, *flags) as running:
        with running.client() as client:
            for lease in (REVOKED, EARLY):
                client.lease(5000 + lease, lease_id=lease)
                early = client.put(f"/leased/{lease}", "value", lease=lease)
        wait_archived(bucket, early)
        acknowledged = fail_under_writes(running, server, bucket.url)
        with running.client() as client:
            client.revoke_lease(REVOKED)
            client.lease(6000, lease_id=LATE)
            client.put("/ann/leased", "value", lease=LATE)
            client.delete(acknowledged.pop(0))
            users.set_up(client)
        with users.client_of(running, "root") as client:
            last = client.put("/last", "value")
            expected = contents(client)
            assert {item.key.encode() for item in all_keys(client)} >= {*acknowledged}
        wait_archived(bucket, last)
        assert any("the backup has a problem" in member.log() for member in running.members)
    shutil.rmtree(tmp_path / "lost")

    assert len(Catalog.read(bucket).timelines) == 1
    assert verify(bucket, decoder).spans
    with pytest.raises(ArchiveError, match="is encrypted"):
        export(bucket, BlockDecoder(), Target(), str(file))
    assert not file.exists()
    exported = export(bucket, decoder, Target(), str(file))
    assert exported.point.revision == last

    def check(target: Cluster) -> None:
        with users.client_of(target, "root") as client:
            assert until(lambda: contents(client), "the restored cluster serves") == expected
            assert client.put("/after", "value") == last + exported.bump_revision + 1
        with users.client_of(target, "ann") as client:
            assert client.get("/ann/leased") is not None
            with pytest.raises(Refused, match="permission denied"):
                client.get("/last")

    bump = ("--bump-revision", str(exported.bump_revision), "--mark-compacted")
    with restored(tmp_path / "raftkv", 1, file, *bump, auth=True) as running:
        check(running)
    with Cluster(tmp_path / "etcd", 1) as etcd:
        etcd_programs.run("etcdutl", "snapshot", "restore", file, *restore_flags(etcd, 0), *bump)
        etcd.members[0].start(etcd_programs.ETCD)
        until(lambda: etcd.members[0].responds("/readyz"), "etcd is ready")
        check(etcd)


def test_compacted_keys_are_reverted_from_the_archive(server: S3Server, tmp_path: Path) -> None:
    bucket = open_bucket(f"s3://{BUCKET}/reverted")
    with cluster(tmp_path, 1, "--backup-url", bucket.url) as running, running.client() as client:
        wait_archived(bucket, client.put("/app/deleted", "old"))
        then = client.put("/app/edited", "old")
        client.delete("/app/deleted")
        last = client.put("/app/edited", "new")
        wait_archived(bucket, last)
        client.admin.compact(last)
        command = ("--endpoints", running.endpoints, *LONG_TIMEOUTS, "revert", "/app/", "--prefix", "--yes")
        command += ("--rev", str(then), "--from", bucket.url)

        refused = raftctl(*command, AWS_SECRET_ACCESS_KEY="s3cret-wrong")
        assert (refused.status, "check AWS_ACCESS_KEY_ID" in refused.stderr) == (1, True), refused.stderr
        assert client.range("any").revision == last

        done = raftctl(*command)
        assert done.status == 0, done.stderr
        assert {item.key: item.value for item in client.scan()} == {"/app/deleted": b"old", "/app/edited": b"old"}


def test_the_loss_of_all_members_costs_at_most_two_seconds(server: S3Server, tmp_path: Path) -> None:
    """The server sometimes delays an upload for seconds, so the test waits for a period in which it does not."""
    bucket, since = open_bucket(f"s3://{BUCKET}/loss"), 0

    def keeps_up() -> bool:
        nonlocal since
        archived = Catalog.read(bucket).spans[-1].last.revision
        behind = lost_seconds(writes, archived)
        if behind > 2:
            since = writes[-1].revision
        # The remaining second is for a delay that begins just before the kill.
        return lost_seconds(writes, since) > 4 and behind <= 1

    with cluster(tmp_path, 1, "--backup-url", bucket.url) as running:
        wait_archived(bucket, 1)
        with writing(running) as writes:
            until(keeps_up, "the archive stays within two seconds during four seconds of writes", pause=0.1)
            running.members[0].signal(signal.SIGKILL)
    assert seconds_not_exported(bucket, writes, tmp_path) <= 2
