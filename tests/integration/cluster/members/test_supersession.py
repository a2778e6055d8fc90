"""Which of two histories with one cluster ID serves (docs/design.md#histories), and how an operator keeps either.

Guarantees: one-history.
"""

import contextlib
import http.client
import json
import shutil
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

import grpc
import pytest

from raftctl.failure import INCOMPLETE
from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES
from raftkv.testing import until
from tests.integration.cluster.http_pages import get
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process, cluster, wait_log
from tests.support.remedies import (
    add_and_start,
    advised,
    attempt,
    check_healthy,
    doctor,
    run,
    save_unconfirmed,
    write,
)
from tests.support.users import CHEAP

FAST = ("--heartbeat-interval", "50", "--election-timeout", "500")
SUPERSEDED = "this member's history is superseded"


def force(running: Cluster, member: Process) -> None:
    member.arguments.append("--force-new-cluster")
    member.start()
    running.wait_ready(member)
    member.arguments.remove("--force-new-cluster")


def wait_superseded(*members: Process) -> None:
    for member in members:
        until(lambda member=member: list(member.data.glob("member/wal/superseded-*")), f"{member} is superseded")


def marker(member: Process) -> Path:
    (found,) = member.data.glob("member/wal/superseded*")
    return found


def wait_alert(member: Process) -> None:
    until(lambda: "raftkv_strangers{" in get(member, "/metrics")[1], f"{member} reports a stranger")


def check_not_superseded(running: Cluster, members: Sequence[Process]) -> None:
    """Check that members which have met a stranger keep serving. They ask it at once, and then every second."""
    wait_alert(members[0])
    # The doctor observes them for two seconds.
    found = doctor(",".join(member.endpoint for member in members))["findings"]
    assert "strangers" in {one["code"] for one in found}
    check_healthy(running, members)
    assert not any(list(member.data.glob("member/wal/superseded*")) for member in members)


def restore(running: Cluster, member: Process, file: Path, flags: Sequence[str]) -> None:
    """Replace the data of a stopped member with a snapshot, and give it these flags."""
    shutil.rmtree(member.data)
    member.arguments[:] = flags
    names = ("--name", "--data-dir", "--initial-advertise-peer-urls", "--initial-cluster")
    run(running, f"raftctl snapshot restore {file} {' '.join(f'{name} {member.flag(name)}' for name in names)}")


def put(member: Process, key: str, value: str = "") -> None:
    with member.client() as client:
        until(lambda: client.put(key, value), f"{member} accepts a write")


def check_one_side_serves(running: Cluster) -> None:
    """Check that a client with all endpoints sees an acknowledged write, whichever member it tries first."""
    with Client(running.endpoints, timeout=60) as client:
        client.put("lock", "taken")
    for member in running.members:
        with Client([member.endpoint, *(one.endpoint for one in running.others(member))], timeout=60) as client:
            assert client.get("lock").value == b"taken"


@contextlib.contextmanager
def split(directory: Path, *flags: str) -> Iterator[tuple[Cluster, Process, list[Process]]]:
    """Yield a cluster, its forced member, and the two others, which have returned. Each side has a key of its own."""
    with cluster(directory, 3, *FAST, *flags) as running:
        forced, *old = running.members
        write(running)
        forced.stop()
        put(old[0], "old side", "only there")
        running.kill()
        force(running, forced)
        put(forced, "forced side", "only here")
        for member in old:
            member.start()
        wait_superseded(*old)
        check_one_side_serves(running)
        yield running, forced, old


def test_the_operator_keeps_the_forced_side(tmp_path: Path) -> None:
    with split(tmp_path) as (running, forced, old):
        assert [one["code"] for one in doctor(old[0].endpoint)["findings"] if one["severity"] != "note"] == [
            "superseded"
        ]
        found = advised(running.endpoints, "superseded", Remedy.KEEP_OTHER_HISTORY, Remedy.ADD_STRANGERS)
        save_unconfirmed(running, found["commands"][0].replace("superseded.db", f"{tmp_path}/saved.db"))
        assert "only there" in run(running, f"raftctl get --from {tmp_path}/saved.db 'old side'")
        for member in old:
            member.stop()
        add_and_start(running, old[0])
        check_healthy(running, [forced, old[0]])
        assert SUPERSEDED not in forced.log()


def test_the_operator_returns_to_the_superseded_side(tmp_path: Path) -> None:
    with split(tmp_path) as (running, forced, old):
        advised(old[0].endpoint, "superseded", Remedy.KEEP_SUPERSEDED_HISTORY)
        run(running, f"raftctl snapshot save {tmp_path}/saved.db --endpoints {forced.endpoint}")
        assert "only here" in run(running, f"raftctl get --from {tmp_path}/saved.db 'forced side'")
        for member in running.members:
            member.stop()
        shutil.rmtree(forced.data / "member")
        for member in old:
            marker(member).unlink()
            member.start()
        check_healthy(running, old)
        run(running, f"raftctl member remove {forced.member_id:x}")
        add_and_start(running, forced)
        with forced.client() as client:
            assert client.get("old side") is not None
            assert client.get("forced side") is None


def test_a_side_that_was_chosen_by_force_survives_the_url_of_the_discarded_member(tmp_path: Path) -> None:
    with split(tmp_path) as (running, discarded, (chosen, _)):
        running.kill()
        force(running, chosen)
        discarded.start()
        running.wait_ready(discarded)
        run(running, f"raftctl member add x --learner --peer-urls {discarded.peer_url} --endpoints {chosen.endpoint}")
        check_not_superseded(running, [chosen])


def test_the_doctor_reports_two_forced_members_and_starts_neither_again(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running:
        first, second, old = running.members
        write(running)
        running.kill()
        for member in (first, second):
            force(running, member)
        found = advised(f"{first.endpoint},{second.endpoint}", "strangers", Remedy.STOP_STRANGERS)
        assert found["severity"] == "critical"
        assert found["summary"].startswith("Split brain: 2 histories")
        second.stop()
        old.start()
        wait_superseded(old)
        for endpoints in (old.endpoint, f"{old.endpoint},{running.endpoints}", running.endpoints):
            assert Remedy.START_AGAIN.value not in str(doctor(endpoints))
        advised(old.endpoint, "down", Remedy.CHOOSE_HISTORY)
        # A listener that never accepts looks like a paused process.
        host, _, port = second.endpoint.rpartition(":")
        with socket.create_server((host, int(port))):
            advised(old.endpoint, "unresponsive", Remedy.CHOOSE_HISTORY)
        check_healthy(running, [first])


def test_the_last_member_of_a_forced_history_does_not_stop_a_restore(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running:
        third, *others = running.members
        first_flags = [list(member.arguments) for member in others]
        write(running)
        running.kill()
        force(running, third)
        for member in others:
            add_and_start(running, member)
        run(running, f"raftctl snapshot save {tmp_path}/saved.db --endpoints {third.endpoint}")
        running.kill()
        for member, flags in zip(others, first_flags, strict=True):
            restore(running, member, tmp_path / "saved.db", flags)
            member.start()
        check_healthy(running, others)
        third.start()
        check_not_superseded(running, others)

        # The members have met it, so the doctor does not advise to start it again.
        third.stop()
        endpoints = ",".join(member.endpoint for member in others)
        _, remove, add = advised(endpoints, "displaced", Remedy.REPLACE_DISPLACED)["commands"]
        run(running, remove)
        # The restored cluster has never learned its name.
        third.set_flag("--name", add.split()[3])
        add_and_start(running, third, add)
        check_healthy(running)


def test_the_doctor_asks_for_a_choice_if_neither_history_has_a_quorum(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running:
        old, *restored = running.members
        write(running)
        run(running, f"raftctl snapshot save {tmp_path}/saved.db --endpoints {old.endpoint}")
        running.kill()
        restore(running, restored[0], tmp_path / "saved.db", list(restored[0].arguments))
        for member in (old, restored[0]):
            member.start()
        assert not advised(running.endpoints, "no-quorum", Remedy.CHOOSE_HISTORY)["commands"]
        old.stop()
        restore(running, restored[1], tmp_path / "saved.db", list(restored[1].arguments))
        restored[1].start()
        check_healthy(running, restored)


def test_a_sole_member_is_superseded_by_the_cluster_that_has_grown_from_its_flags(tmp_path: Path) -> None:
    """Even a restore and --force-new-cluster do not protect it."""
    with cluster(tmp_path, 1, *FAST) as running:
        (founder,) = running.members
        first_flags = list(founder.arguments)
        write(running)
        others = [running.add_member() for _ in range(2)]
        run(running, f"raftctl snapshot save {tmp_path}/saved.db --endpoints {founder.endpoint}")
        # The others need the founder for an election, unless they have recorded that the last promotion is committed.
        for member in others:
            with member.client() as client:
                client.count()
        running.stop()
        restore(running, founder, tmp_path / "saved.db", first_flags)
        force(running, founder)
        assert "continues alone" in founder.log()
        for member in others:
            member.start()
        wait_superseded(founder)
        check_one_side_serves(running)
        check_healthy(running, others)
        assert not any(SUPERSEDED in member.log() for member in others)


def test_a_superseded_member_ends_its_streams_and_serves_only_operators(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running, contextlib.ExitStack() as stack:
        forced, member, other = running.members
        write(running)
        forced.stop()
        # The others cannot reach this member while it is elsewhere, so they keep serving until it moves back.
        urls = forced.peer_url
        elsewhere = running.new_member("elsewhere")
        for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
            forced.set_flag(flag, elsewhere.flag(flag))
        with member.paused(), other.paused():
            force(running, forced)
        check_healthy(running, [member, other])
        assert SUPERSEDED not in member.log() + other.log()
        forced.stop()

        channel = stack.enter_context(grpc.insecure_channel(member.endpoint))
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a")).SerializeToString()
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]), timeout=CALL_SECONDS)
        next(watch)
        page = stack.enter_context(contextlib.closing(http.client.HTTPConnection(member.endpoint, timeout=60)))
        page.request("POST", "/v3/watch", json.dumps({"create_request": {"key": "YQ=="}}))
        json_watch = page.getresponse()
        assert b'"created":true' in json_watch.readline()
        for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
            forced.set_flag(flag, urls)
        forced.start()

        with pytest.raises(grpc.RpcError, match="is superseded") as ended:
            next(watch)
        assert ended.value.code() is grpc.StatusCode.UNAVAILABLE
        assert b"is superseded" in json_watch.read()
        wait_superseded(member, other)

        # A member stays superseded without the other history, and without a quorum.
        running.kill()
        member.start()
        until(lambda: member.responds("/livez"), "the member runs")
        assert not member.responds("/readyz")
        assert 'raftkv_member_state{state="superseded"} 1' in get(member, "/metrics")[1]
        # Only a connection with the mark of raftkv's client becomes ready.
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.absolute_max_metadata_size", OWN_HEADER_LIST_BYTES)]
        with grpc.insecure_channel(member.endpoint, options) as channel:
            for path in ("KV/Range", "KV/Txn", "KV/Compact", "Lease/LeaseGrant", "Lease/LeaseKeepAlive", "Watch/Watch"):
                with pytest.raises(grpc.RpcError, match="is superseded"):
                    list(channel.unary_stream(f"/etcdserverpb.{path}")(b"", timeout=CALL_SECONDS))
        with member.client(timeout=60) as client:
            assert client.admin.status().member_id == member.member_id
            assert client.admin.save_snapshot(tmp_path / "saved.db").may_be_stale
        assert run(running, f"raftctl member list --consistency s --endpoints {member.endpoint}").count("\n") == 3
        wait_log(member, "runbook.md#two-histories")

        # The other members bring a marker file back.
        marker(other).unlink()
        other.start()
        wait_superseded(other)


def test_root_can_log_in_to_save_a_superseded_history(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST, *CHEAP) as running:
        forced, *old = running.members
        for command in ("user add root:s3cret", "user grant-role root root", "auth enable"):
            run(running, f"raftctl {command}")
        running.kill()
        forced.arguments.append("--force-new-cluster")
        forced.start()
        wait_log(forced, "continues alone")
        for member in old:
            member.start()
        wait_superseded(*old)
        at = f"--endpoints {old[0].endpoint}"
        # The login needs a leader. After it, the member has certainly applied `auth enable`.
        save = f"raftctl snapshot save {tmp_path}/saved.db {at} --user root:s3cret"
        until(lambda: attempt(running, save).status == INCOMPLETE, "root has saved a snapshot")
        assert "user name is empty" in attempt(running, f"raftctl snapshot save {tmp_path}/other.db {at}").stderr
