"""When two histories with one cluster ID meet, only one serves clients, and the operator can keep either."""

import contextlib
import http.client
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.client import Client
from raftkv.pb import rpc_pb2
from raftkv.testing import until
from raftkv.tools.doctor.remedies import Remedy
from tests.integration.cluster.http_pages import get
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process, cluster, wait_log
from tests.support.remedies import (
    add_and_start,
    advised,
    attempt,
    check_healthy,
    doctor,
    quoted,
    run,
    write,
)

FAST = ("--heartbeat-interval", "50", "--election-timeout", "500")
READY = "ready to serve client requests"
SUPERSEDED = "this member's history is superseded"


def force(running: Cluster, member: Process) -> None:
    member.arguments.append("--force-new-cluster")
    member.start()
    running.wait_ready(member)
    member.arguments.remove("--force-new-cluster")


def wait_superseded(*members: Process) -> None:
    for member in members:
        until(lambda member=member: list(member.data.glob("member/wal/superseded-*")), f"{member} is superseded")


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
        run(running, found["commands"][0].replace("superseded.db", f"{tmp_path}/saved.db"))
        assert "only there" in run(running, f"raftctl get --from {tmp_path}/saved.db 'old side'")
        for member in old:
            member.stop()
        add_and_start(running, old[0])
        check_healthy(running, [forced, old[0]])
        assert SUPERSEDED not in forced.log()


def test_the_operator_keeps_the_superseded_side(tmp_path: Path) -> None:
    with split(tmp_path) as (running, forced, old):
        _, salvage, keep = advised(old[0].endpoint, "superseded", Remedy.KEEP_SUPERSEDED_HISTORY)["commands"]
        refused = attempt(running, f"raftctl member keep-history --endpoints {forced.endpoint}")
        assert refused.status == 1
        assert "is not superseded" in refused.stderr
        forced.stop()
        run(running, salvage.replace("DATA_DIR FILE", f"{forced.data} {tmp_path}/saved.db"))
        assert "only here" in run(running, f"raftctl get --from {tmp_path}/saved.db 'forced side'")
        assert "is no longer superseded by forced-" in run(running, keep)
        check_healthy(running, old)

        # The members remember it across a restart, so the doctor does not advise to start the forced member.
        for member in old:
            member.stop()
        before = old[0].log().count(SUPERSEDED)
        for member in old:
            member.start()
        check_healthy(running, old)
        _, remove, add = advised(running.endpoints, "displaced", Remedy.REPLACE_DISPLACED)["commands"]
        assert "start it again" not in str(doctor(running.endpoints))

        # It returns by mistake.
        served = forced.log().count(READY)
        forced.start()
        wait_superseded(forced)
        check_one_side_serves(running)
        assert forced.log().count(READY) == served
        assert old[0].log().count(SUPERSEDED) == before

        forced.stop()
        run(running, remove)
        add_and_start(running, forced, add)
        with forced.client() as client:
            assert client.get("old side") is not None
            assert client.get("forced side") is None


def test_of_two_members_that_are_forced_together_only_one_serves(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running:
        both = running.members[:2]
        write(running)
        running.kill()
        for member in both:
            member.arguments.append("--force-new-cluster")
            member.start()
        (loser,) = until(lambda: [one for one in both if SUPERSEDED in one.log()], "one of them is superseded")
        (winner,) = (one for one in both if one is not loser)
        check_healthy(running, [winner])
        assert loser.log().count(READY) == 1
        assert "raftkv_strangers{" in get(winner, "/metrics")[1]
        advised(f"{winner.endpoint},{loser.endpoint}", "superseded", Remedy.KEEP_SUPERSEDED_HISTORY)

        run(running, f"raftctl member keep-history --endpoints {loser.endpoint}")
        wait_superseded(winner)
        check_healthy(running, [loser])


@pytest.mark.parametrize("origin", ["founded", "restored"])
def test_a_sole_member_is_superseded_by_the_cluster_that_has_grown_from_its_flags(tmp_path: Path, origin: str) -> None:
    with cluster(tmp_path, 1, *FAST) as running:
        (founder,) = running.members
        first_flags = list(founder.arguments)
        write(running)
        others = [running.add_member() for _ in range(2)]
        run(running, f"raftctl snapshot save {tmp_path}/saved.db --endpoints {founder.endpoint}")
        founder.kill()
        shutil.rmtree(founder.data)
        founder.arguments[:] = first_flags
        if origin == "restored":
            names = ("--name", "--data-dir", "--initial-advertise-peer-urls", "--initial-cluster")
            flags = " ".join(f"{name} {founder.flag(name)}" for name in names)
            run(running, f"raftctl snapshot restore {tmp_path}/saved.db {flags}")
        founder.start()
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
        with grpc.insecure_channel(member.endpoint, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            for path in ("KV/Range", "KV/Txn", "KV/Compact", "Lease/LeaseGrant", "Lease/LeaseKeepAlive", "Watch/Watch"):
                with pytest.raises(grpc.RpcError, match="is superseded"):
                    list(channel.unary_stream(f"/etcdserverpb.{path}")(b"", timeout=CALL_SECONDS))
        with member.client(timeout=60) as client:
            assert client.admin.status().member_id == member.member_id
            client.admin.save_snapshot(tmp_path / "saved.db")
        assert run(running, f"raftctl member list --consistency s --endpoints {member.endpoint}").count("\n") == 3
        wait_log(member, "raftctl member keep-history")
        run(running, quoted(member.log(), "raftctl member keep-history"))
        other.start()
        check_healthy(running, [member, other])


def test_root_can_log_in_to_save_and_keep_a_history(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as running:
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
        until(lambda: attempt(running, save).status == 0, "root has saved a snapshot")
        assert "user name is empty" in attempt(running, f"raftctl member keep-history {at}").stderr
        run(running, f"raftctl member keep-history {at} --user root:s3cret")
        with old[1].client(user="root", password="s3cret") as client:
            until(lambda: client.put("a", "b"), "the history serves")
