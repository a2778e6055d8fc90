"""raftkv and etcd work with revisions of about 1.8e15, to which the command of `raftctl backup export` raises them.

Guarantees: exact-restores.
"""

import json
import urllib.request
from pathlib import Path

import pytest

from raftkv.client import Client, Key, Put, Refused, WatchCompacted
from raftkv.testing import HostedMember, MemberProcess
from tests.support.builders.restoring import changes, history_of, restore_flags, restored
from tests.support.programs import zygote
from tests.support.programs.etcd_programs import required, run, serving
from tests.support.programs.processes import CALL_SECONDS, Cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS

pytestmark = required

REVISION = 1_798_291_268_123_457
"""A Unix time in microseconds."""


def fetch(member: MemberProcess, path: str, body: bytes | None = None) -> str:
    with urllib.request.urlopen(member.client_url + path, body, timeout=CALL_SECONDS) as response:
        return str(response.read().decode())


def use(member: MemberProcess, client: Client) -> None:
    """Make four revisions, and compact up to the second."""
    assert client.admin.status().revision == REVISION
    with pytest.raises(WatchCompacted) as refusal, client.watch("old", start_revision=3) as resumed:
        next(resumed)
    assert refusal.value.compact_revision == REVISION
    with client.watch("k", start_revision=REVISION + 1) as watch:
        assert client.put("k", "1") == REVISION + 1
        assert next(watch).revision == REVISION + 1
    assert not client.txn(when=[Key("k").revision == REVISION], then=[Put("k", "wrong")]).succeeded
    assert client.txn(when=[Key("k").revision == REVISION + 1], then=[Put("k", "2")]).succeeded
    client.put("old", "changed")
    assert json.loads(fetch(member, "/v3/kv/put", b'{"key": "aw=="}'))["header"]["revision"] == str(REVISION + 4)
    for number in (f"{REVISION + 1}", f'"{REVISION + 1}"'):
        (kv,) = json.loads(fetch(member, "/v3/kv/range", f'{{"key": "aw==", "revision": {number}}}'.encode()))["kvs"]
        assert kv["mod_revision"] == str(REVISION + 1)
    client.admin.compact(REVISION + 2, physical=True)
    client.admin.defragment()
    metric = fetch(member, "/metrics").partition("\netcd_debugging_mvcc_current_revision ")[2].split()[0]
    assert float(metric) == REVISION + 4


def check_history(client: Client) -> int:
    """Check what `use` left, and return its hash."""
    with pytest.raises(Refused, match="has been compacted"):
        client.range("k", revision=REVISION + 1)
    found = [(one.key, one.value, one.revision) for one in client.scan(revision=REVISION + 2)]
    assert found == [("k", b"2", REVISION + 2), ("old", b"kept", 2)]
    assert [event.key for event in changes(client, REVISION + 3, REVISION + 4)] == ["old", "k"]
    assert client.put("k", "after the restart") == REVISION + 5
    return client.admin.hash_keys().hash


def test_both_servers_work_after_a_bump_to_the_time_in_microseconds(tmp_path: Path, raftkv: HostedMember) -> None:
    file, bump = tmp_path / "saved.db", ("--bump-revision", str(REVISION - 2), "--mark-compacted")
    with raftkv.client(timeout=CALL_SECONDS) as client:
        assert client.put("old", "kept") == 2
        client.admin.save_snapshot(file)
    with Cluster(tmp_path / "etcd", 1) as etcd:
        (member,) = etcd.members
        run("etcdutl", "snapshot", "restore", file, *restore_flags(etcd, 0), *bump)
        with serving(member), member.client() as client:
            use(member, client)
        with serving(member), member.client() as client:
            expected = check_history(client)
    with restored(tmp_path / "raftkv", 1, file, *bump) as running:
        with running.client() as client:
            use(running.members[0], client)
        running.kill()
        running.start()
        with running.client() as client:
            assert check_history(client) == expected
            client.admin.save_snapshot(tmp_path / "again.db")
        assert history_of(tmp_path / "again.db") == (expected, REVISION + 5)
        status = zygote.raftctl("--endpoints", running.endpoints, *LONG_TIMEOUTS, "endpoint", "status", "-w", "json")
        assert f'"revision":{REVISION + 5},' in status.stdout.decode()
