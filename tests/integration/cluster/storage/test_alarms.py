"""Alarms of three members that exceed their quota.

Guarantees: overload.
"""

import os
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import Alarm, Client, ClientError, Delete, Put
from raftkv.client.rpcs import ALARM
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.testing import until
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, etcdctl
from tests.support.programs.zygote import raftctl

QUOTA = 600_000
NO_SPACE = (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")


@pytest.fixture(scope="module")
def full(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three members, filled until a put is rejected."""
    with cluster(tmp_path_factory.mktemp("cluster"), 3, f"--quota-backend-bytes={QUOTA}") as running:
        with running.members[0].client() as client:
            assert 10 < fill(client) < 30
        yield running


def fill(client: Client, prefix: str = "key", size: int = 20_000) -> int:
    """Put keys until one is rejected, and return the number of accepted puts."""
    for number in range(100):
        try:
            client.put(f"{prefix}{number}", os.urandom(size))
        except ClientError as error:
            assert (error.code, error.message) == NO_SPACE
            return number
    raise AssertionError("the store never reached its quota")


def is_rejected(member: Process, *, put: bool = True) -> bool:
    with member.client() as client:
        try:
            client.txn(then=[Put("x", "") if put else Delete("x")])
        except ClientError as error:
            assert (error.code, error.message) == NO_SPACE
            return True
    return False


def health(member: Process, query: str = "") -> tuple[int, bytes]:
    try:
        with urllib.request.urlopen(f"http://{member.endpoint}/health{query}", timeout=60.0) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read()


def run_command(tool: Callable[..., Result], endpoint: str, *words: str) -> bytes:
    done = tool("--endpoints", endpoint, *LONG_TIMEOUTS, *words)
    assert done.status == 0, done.stderr
    return done.stdout


def test_every_member_rejects_requests_that_need_space(full: Cluster) -> None:
    for member in full.members:
        assert is_rejected(member)
        with member.client() as client, pytest.raises(ClientError) as error:
            client.lease(60)
        assert (error.value.code, error.value.message) == NO_SPACE


def test_reads_deletions_and_compaction_are_still_served(full: Cluster) -> None:
    for member in full.members:
        assert not is_rejected(member, put=False)
    with full.client() as client:
        assert client.get("key0") is not None
        assert client.delete("key1") == 1
        client.admin.compact(client.admin.status().revision, physical=True)


def test_status_health_and_alarm_list_show_the_alarm(full: Cluster) -> None:
    assert run_command(raftctl, full.endpoints, "alarm", "list").startswith(b"memberID:")
    for member in full.members:
        with member.client() as client:
            status = client.admin.status()
        assert status.db_size_quota == QUOTA
        assert [text.split(" ")[1] for text in status.errors] == ["alarm:NOSPACE"] * len(status.errors) != []
        assert health(member) == (503, b'{"health":"false","reason":"ALARM NOSPACE"}\n')
        assert health(member, "?exclude=NOSPACE")[0] == 200


@required
@pytest.mark.parametrize("form", ["simple", "json", "fields"])
def test_raftctl_lists_the_alarm_like_etcdctl(full: Cluster, form: str) -> None:
    endpoint = full.members[0].endpoint
    theirs, ours = (run_command(tool, endpoint, "alarm", "list", "-w", form) for tool in (etcdctl, raftctl))
    assert b"NOSPACE" in theirs or form == "json"
    # The number of spaces differs between builds of etcdctl, so that nobody parses this text.
    assert ours == theirs.replace(b"  alarm:", b" alarm:")


def test_the_alarm_survives_a_crash(full: Cluster) -> None:
    member = next(member for member in full.members if member is not full.leader())
    member.kill()
    member.start()
    full.wait_ready(member)
    assert is_rejected(member)


def test_a_disarmed_alarm_is_raised_again_while_the_quota_is_exceeded(full: Cluster) -> None:
    deadline = time.monotonic() + START_SECONDS
    # The quota counts the data in use, and another test has freed some.
    with full.client() as client:
        client.admin.disarm()
        fill(client, "more", 1_000)
    assert b"NOSPACE" in run_command(raftctl, full.endpoints, "alarm", "disarm")
    assert run_command(raftctl, full.endpoints, "alarm", "list") == b""
    while health(full.members[0])[0] != 200:
        assert time.monotonic() < deadline
    with full.members[0].client() as client:
        assert fill(client, "again", 1_000) == 0
    assert b"NOSPACE" in run_command(raftctl, full.endpoints, "alarm", "list")


def test_the_corrupt_alarm_blocks_writes_but_not_reads(full: Cluster) -> None:
    with full.client() as client:
        raised = client.call(ALARM, rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm="CORRUPT"))
        assert [(one.memberID, one.alarm) for one in raised.alarms] == [(7, rpc_pb2.CORRUPT)]
        for write in (lambda: client.delete("a"), lambda: client.revoke_lease(1), lambda: client.admin.compact(10**6)):
            with pytest.raises(ClientError) as error:
                write()
            assert (error.value.code, error.value.message) == (Code.DATA_LOSS, "etcdserver: corrupt cluster")
        assert client.get("key0") is not None
        wrong = client.call(ALARM, rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=8, alarm="CORRUPT"))
        assert not wrong.alarms
        client.call(ALARM, rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=7, alarm="CORRUPT"))
        client.delete("a")


def free_space(client: Client) -> None:
    """Delete the keys of `fill`, and compact the history."""
    client.delete(prefix="key")
    client.admin.compact(client.admin.status().revision)


def restart(running: Cluster, member: Process) -> None:
    member.kill()
    member.start()
    running.wait_ready(member)


def test_a_member_clears_its_alarm_after_a_restart_and_loses_it_when_it_is_removed(tmp_path: Path) -> None:
    three = Cluster(tmp_path, 3, "--strict-reconfig-check=false")
    small = three.members[1]
    small.arguments.append(f"--quota-backend-bytes={QUOTA}")
    try:
        three.start()
        alarm = Alarm(small.member_id, "NOSPACE")
        with small.client() as client:
            fill(client)
        restart(three, small)
        with small.client() as client:
            assert until(client.admin.alarms) == [alarm]
            free_space(client)
            until(lambda: not client.admin.alarms(), "the member clears its alarm")
            assert not any(is_rejected(member) for member in three.members)
        with three.client(small) as client:
            # As in etcd, a member also checks its quota when it applies the writes that others have accepted.
            fill(client)
            assert client.admin.alarms() == [alarm]
            for member in three.members:
                assert is_rejected(member)
                assert not is_rejected(member, put=False)
            client.admin.remove_member(alarm.member_id)
            until(lambda: not client.admin.alarms(), "the alarm is dropped")
            client.put("after", "")
    finally:
        three.close()


def test_an_alarm_stays_once_an_operator_has_raised_it_too(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, f"--quota-backend-bytes={QUOTA}") as two:
        held, other = two.members
        with held.client() as client:
            fill(client)
            client.admin.raise_alarm(held.member_id, "NOSPACE")
        with other.client() as client:
            # The read waits until this member has applied the puts.
            assert client.get("key0") is not None
            with pytest.raises(ClientError):
                client.put("large", os.urandom(QUOTA // 10))
        restart(two, held)
        with held.client() as client:
            assert len(until(client.admin.alarms)) == 2
            free_space(client)
        with other.client() as client:
            until(lambda: Alarm(other.member_id, "NOSPACE") not in client.admin.alarms(), "one alarm is cleared")
            until(lambda: held.status().db_size_in_use < QUOTA // 2, "the first member has room too")
            # tests/unit/replica/state/test_alarms.py shows in virtual time that later ticks do not clear the alarm
            # either.
            assert is_rejected(other)
            assert client.admin.disarm() == [Alarm(held.member_id, "NOSPACE")]
            assert not is_rejected(other)


def test_a_killed_member_restarts_after_alarms_were_listed(tmp_path: Path) -> None:
    """etcd 14429: listing alarms is a log entry, which is applied again after a restart."""
    with cluster(tmp_path, 1) as one, one.client() as client:
        (member,) = one.members
        assert not client.admin.alarms()
        member.kill()
        member.start()
        one.wait_ready(member)
        assert not client.admin.alarms()


def test_an_alarm_of_a_newer_version_is_reported_by_its_number(tmp_path: Path) -> None:
    """As in etcd 3.7.4."""
    with cluster(tmp_path, 1) as one, one.client() as client:
        (member,) = one.members
        client.call(ALARM, rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm=7))  # type: ignore[arg-type]
        assert client.admin.status().errors == ["memberID:1 alarm:7"]
        assert client.admin.alarms() == [Alarm(1, "7")]
        assert health(member) == (503, b'{"health":"false","reason":"ALARM UNKNOWN"}\n')
        assert health(member, "?exclude=7")[0] == 200
        for page, words in (("readyz", b"ok\n"), ("metrics", b'alarm_type="7",server_id="1"')):
            with urllib.request.urlopen(f"http://{member.endpoint}/{page}", timeout=60.0) as answer:
                assert words in answer.read()
        assert run_command(raftctl, member.endpoint, "alarm", "list") == b"memberID:1 alarm:7\n"
        assert client.admin.disarm() == [Alarm(1, "7")]
        assert not client.admin.alarms()
