"""Leases and users that have moved to delta files reach every copy of a store."""

from pathlib import Path

from raftkv.backup.archive import Catalog, open_bucket
from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2
from raftkv.store.engine import MANIFEST
from raftkv.testing import until
from tests.integration.cluster.store_files import deltas, flip_bit, flush
from tests.support.builders.restoring import raftctl, restored
from tests.support.programs.processes import STABLE_LEADER, Process, cluster, wait_compacted, wait_log

LEASES = 150


def fill(member: Process) -> None:
    """Leave a delta file with a user and leases, and a manifest that revokes the first lease."""
    with member.client() as client:
        client.auth.add_user("alice", None)
        for lease in range(1, LEASES + 1):
            client.call(rpcs.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600))
        client.put("leased", "value", lease=LEASES)
        flush(member)
        assert deltas(member)
        client.revoke_lease(1)


def check(client: Client) -> None:
    with client:
        assert client.count("leased") == 1
        assert sorted(client.lease_ids()) == [*range(2, LEASES + 1)]
        assert client.auth.users() == ["alice"]


def test_a_snapshot_a_repair_and_a_scrub(tmp_path: Path) -> None:
    flags = "--snapshot-count=10", "--snapshot-catchup-entries=1", "--scrub-interval=200ms"
    with cluster(tmp_path, 3, *STABLE_LEADER, *flags) as members:
        leader = members.leader()
        late = members.serving_members(leader)[0]
        late.stop()
        fill(leader)
        wait_compacted(leader, LEASES // 2)
        late.start()
        wait_log(late, "continues from a snapshot")
        check(late.client())

        flush(late)
        late.kill()
        damaged = deltas(late)[0]
        flip_bit(damaged, 100)
        late.start()
        wait_log(late, "repaired the store from member")
        late.wait_ready()
        check(late.client())
        quarantined = {path.name for path in late.data.glob("member/quarantine/*/*")}
        assert quarantined == {damaged.name, MANIFEST, "reason.txt"}

        flush(late)
        damaged = deltas(late)[0]
        flip_bit(damaged, 100)
        wait_log(late, f"{damaged.name} is damaged, and is written again")
        until(lambda: not damaged.exists(), "the damaged file is replaced")
        late.kill()
        late.start()
        late.wait_ready()
        check(late.client())
        wait_log(late, "repaired the store from member")
        assert late.log().count("repaired the store from member") == 1


def test_a_base_backup_and_a_salvage_of_the_store(tmp_path: Path) -> None:
    url, file = f"file://{tmp_path / 'archive'}", tmp_path / "backup.db"
    with cluster(tmp_path / "source", 1) as source:
        (member,) = source.members
        fill(member)
        member.stop()
        member.set_flag("--backup-url", url)
        member.start()
        member.wait_ready()
        until(lambda: Catalog.read(open_bucket(url)).spans, "a base backup is complete")
        member.stop()
        assert deltas(member)
    done = raftctl("backup", "export", url, str(file))
    assert done.returncode == 0, done.stderr
    done = raftctl("snapshot", "salvage", str(member.data), str(tmp_path / "salvaged.db"))
    assert done.returncode == 0, done.stderr
    for saved in (file, tmp_path / "salvaged.db"):
        with restored(tmp_path / f"from-{saved.stem}", 1, saved) as copy:
            check(copy.client())
