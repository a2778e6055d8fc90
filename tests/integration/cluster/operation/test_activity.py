"""Real members report which clients cause their load, and log who made a slow call."""

import base64
import contextlib
import http.client
import json
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv import errors
from raftkv.client import Put
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.members_pb2 import Activity, RelayRequest, RelayResponse, TopRequest, TopResponse
from raftkv.testing.waiting import until
from tests.support.programs.processes import Process, cluster, wait_log
from tests.support.users import CHEAP, call, client_of, set_up, token_of

RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
RELAY, TOP = "/raftkvpb.Members/Relay", "/raftkvpb.Members/Top"


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def post(member: Process, host: str, path: str, body: object, token: str = "") -> int:
    """Make one call on a new connection from `host`, and return its HTTP status."""
    connection = http.client.HTTPConnection(member.endpoint, timeout=60, source_address=(host, 0))
    with contextlib.closing(connection):
        connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
        return connection.getresponse().status


def unary(member: Process, path: str, request: bytes, token: str) -> bytes:
    with grpc.insecure_channel(member.endpoint) as channel:
        return bytes(channel.unary_unary(path)(request, timeout=60, metadata=(("token", token),)))


def listed(response: bytes, measure: int) -> dict[tuple[str, str, bytes], float]:
    found = TopResponse.FromString(response).activities
    return {(one.host, one.user, one.key): one.amount for one in found if one.measure == measure}


def test_top_names_host_user_and_key_for_root_through_a_relay_and_without_a_quorum(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *CHEAP) as running:
        member, other = running.members
        with client_of(running) as client:
            set_up(client)
        root, ann = (token_of(member.endpoint, user) for user in ("root", "ann"))
        key = encoded("/ann/pod")
        put = {"request_put": {"key": key, "value": encoded("x" * 1_000_000)}}
        create = {"compare": [{"key": key, "target": "MOD", "mod_revision": 0}], "success": [put]}
        for _ in range(3):
            assert post(member, "127.0.0.2", "kv/txn", create, ann) == 200
            assert post(member, "127.0.0.3", "lease/grant", {"TTL": 600}, ann) == 200
            assert post(member, "127.0.0.4", "kv/put", {"key": encoded("/secret")}, ann) == 403
        assert post(member, "127.0.0.5", "kv/put", {"key": encoded("/ann/put")}, ann) == 200
        assert post(member, "127.0.0.5", "kv/compaction", {"revision": 3}, root) == 200
        assert post(member, "127.0.0.5", "kv/range", {"key": key, "revision": 1}, ann) == 400
        listing = pb.RangeRequest(key=b"/ann/", range_end=b"/ann0").SerializeToString()
        assert unary(member, RANGE_STREAM, listing, ann)
        watch = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"/ann/watched")).SerializeToString()
        with grpc.insecure_channel(member.endpoint) as channel:
            method = channel.stream_stream("/etcdserverpb.Watch/Watch", None, None)
            watching: Any = method(iter([watch] * 5), timeout=60, metadata=(("token", ann),))
            for _ in range(5):
                next(watching)
            assert post(member, "127.0.0.5", "kv/deleterange", {"key": key, "prev_kv": True}, ann) == 200
            large = {"key": encoded("/ann/watched"), "value": encoded("x" * 1_000_000)}
            assert post(member, "127.0.0.5", "kv/put", large, ann) == 200
            for _ in range(5):
                next(watching)
            relay = RelayRequest(member_id=member.member_id, path=TOP).SerializeToString()
            top = RelayResponse.FromString(unary(other, RELAY, relay, root)).response
        assert listed(top, Activity.WRITES) == {
            ("127.0.0.2", "ann", b"/ann/pod"): 1,
            ("127.0.0.5", "ann", b"/ann/put"): 1,
            ("127.0.0.5", "ann", b"/ann/pod"): 1,
            ("127.0.0.5", "ann", b"/ann/watched"): 1,
        }
        assert 3_000_000 < listed(top, Activity.WRITTEN_BYTES)["127.0.0.2", "ann", b"/ann/pod"] < 3_000_300
        assert 1_000_000 < listed(top, Activity.READ_BYTES)["127.0.0.1", "ann", b"/ann/"] < 1_000_200
        assert 1_000_000 < listed(top, Activity.READ_BYTES)["127.0.0.5", "ann", b"/ann/pod"] < 1_100_000
        # The stream was still open.
        assert 4_990_000 < listed(top, Activity.READ_BYTES)["127.0.0.1", "ann", b"/ann/watched"] < 5_010_000
        assert listed(top, Activity.WATCHERS) == {("127.0.0.1", "ann", b"/ann/watched"): 5}
        assert listed(top, Activity.GRANTS) == {("127.0.0.3", "ann", b""): 3}
        failures = {one: count for one, count in listed(top, Activity.FAILURES).items() if one[0] != "127.0.0.1"}
        assert failures == {("127.0.0.4", "ann", b"/secret"): 3}

        assert call(other.endpoint, RELAY, ann, relay)[1] == errors.PermissionDenied.TEXT
        for negative in (TopRequest(seconds=-1), TopRequest(until_seconds=-1)):
            assert call(member.endpoint, TOP, root, negative.SerializeToString())[0] is grpc.StatusCode.INVALID_ARGUMENT
        until(lambda: not listed(unary(member, TOP, b"", root), Activity.WATCHERS), "the watchers have ended")
        other.kill()
        assert listed(unary(member, TOP, b"", root), Activity.GRANTS) == listed(top, Activity.GRANTS)


def test_each_watcher_of_a_stream_has_its_own_bytes(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running, running.client() as client:
        (member,) = running.members
        with client.watch("/a/big") as big, client.watch("/b/small") as small:
            for _ in range(3):
                client.txn(then=[Put("/a/big", bytes(1_000_000)), Put("/b/small", "1")])
                assert next(big)
                assert next(small)
        top = unary(member, TOP, b"", "")
    assert listed(top, Activity.READ_BYTES)["127.0.0.1", "", b"/a/big"] == pytest.approx(3_000_000, rel=0.01)


@pytest.mark.parametrize("audited", [False, True])
def test_refused_watches_and_renewals_are_failures_unlike_compacted_or_closed_ones(
    tmp_path: Path, audited: bool
) -> None:
    with cluster(tmp_path, 1, *CHEAP, *[f"--audit-log={tmp_path / 'audit'}"] * audited) as running:
        (member,) = running.members
        with client_of(running) as client:
            set_up(client)
        root, ann = (token_of(member.endpoint, user) for user in ("root", "ann"))
        for lease, key in ((7, "/secret"), (8, "/ann/own")):
            assert post(member, "127.0.0.1", "lease/grant", {"TTL": 600, "ID": lease}, root) == 200
            assert post(member, "127.0.0.1", "kv/put", {"key": encoded(key), "lease": lease}, root) == 200
        assert post(member, "127.0.0.1", "kv/compaction", {"revision": 3}, root) == 200
        starts = [(b"/secret", 0), (b"/secret", 0), (b"/ann/ok", 0), (b"/ann/old", 1), (b"/ann/old", -1)]
        creates = [pb.WatchCreateRequest(key=key, start_revision=start) for key, start in starts]
        with grpc.insecure_channel(member.endpoint) as channel:

            def stream(path: str, *requests: Any) -> Any:
                method = channel.stream_stream(f"/etcdserverpb.{path}", None, None)
                return method((one.SerializeToString() for one in requests), timeout=60, metadata=(("token", ann),))

            # The empty request only counts as a call, and the audit log must skip it.
            requests = [pb.WatchRequest(), *(pb.WatchRequest(create_request=one) for one in creates)]
            watching = stream("Watch/Watch", *requests)
            assert sum(pb.WatchResponse.FromString(next(watching)).canceled for _ in range(6)) == 4
            watching.cancel()
            renewing = stream("Lease/LeaseKeepAlive", *(pb.LeaseKeepAliveRequest(ID=one) for one in (8, 9, 7)))
            with pytest.raises(grpc.RpcError, match="permission denied"):
                list(renewing)
        until(lambda: not listed(unary(member, TOP, b"", root), Activity.WATCHERS), "the watchers have ended")
        failures = listed(unary(member, TOP, b"", root), Activity.FAILURES)
    assert failures == {("127.0.0.1", "ann", b"/secret"): 2, ("127.0.0.1", "ann", b"(LeaseKeepAlive)"): 1}


def test_a_slow_call_and_one_that_times_out_are_logged_once(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, "--log-format", "json", "--warning-apply-duration", "1ns") as running:
        member = running.leader()
        txn = {"success": [{"request_put": {"key": encoded("/slow"), "value": encoded("hunter2")}}]}
        assert post(member, "127.0.0.2", "kv/txn", txn) == 200
        assert post(member, "127.0.0.2", "lease/grant", {"TTL": 600, "ID": 7}) == 200
        assert post(member, "127.0.0.2", "lock/lock", {"name": encoded("/lock"), "lease": 7}) == 200
        next(one for one in running.members if one is not member).kill()
        with grpc.insecure_channel(member.endpoint) as channel, pytest.raises(grpc.RpcError):  # noqa: PT012
            grpc.channel_ready_future(channel).result(60)
            channel.unary_unary("/etcdserverpb.KV/Put")(pb.PutRequest(key=b"/lost").SerializeToString(), timeout=2)
        wait_log(member, "/lost")
        lines = [json.loads(line) for line in member.log().splitlines() if '"method"' in line]
    slow, grant = (line for line in lines if line["remote"].startswith("127.0.0.2:"))
    assert (slow["method"], slow["key"], slow["status"], grant["method"]) == ("Txn", "/slow", "OK", "LeaseGrant")
    assert all({"took", "queue", "commit", "apply", "last-fsync"} <= line.keys() for line in (slow, grant))
    [lost] = (line for line in lines if line["key"] == "/lost")
    assert "queue" in lost
    assert "apply" not in lost
    assert "hunter2" not in str(lines)
