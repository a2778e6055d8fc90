"""Metrics have the names and types of etcd's, and count the same events."""

import contextlib
import json
import re
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftkv import errors
from raftkv.client import Client, ClientError, rpcs
from raftkv.pb import rpc_pb2
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import (
    CALL_SECONDS,
    STABLE_LEADER,
    Cluster,
    Process,
    cluster,
    free_ports,
    wait_log,
)
from tests.support.programs.servers import serve

SECRET = "hunter2"
GET, PUT = rpc_pb2.RangeRequest(key=b"a"), rpc_pb2.PutRequest(key=b"a", value=b"1")

OTHERS = {
    "etcd_debugging_server_alarms": "gauge",
    "etcd_server_healthcheck": "gauge",
    "etcd_server_healthchecks_total": "counter",
    "etcd_server_learner_promote_failures": "counter",
    "grpc_server_handling_seconds": "histogram",
    "etcd_debugging_mvcc_db_total_size_in_bytes": "gauge",
    **{f"etcd_debugging_mvcc_{name}_total": "counter" for name in ("put", "delete", "range", "txn")},
}
"""Metrics that etcd has only after their first use, or only had in 3.4."""
WITH_PEERS = {
    "etcd_network_active_peers": "gauge",
    "etcd_network_known_peers": "gauge",
    "etcd_network_peer_sent_bytes_total": "counter",
    "etcd_network_peer_received_bytes_total": "counter",
    "etcd_network_peer_sent_failures_total": "counter",
    "etcd_network_peer_received_failures_total": "counter",
    "etcd_network_disconnected_peers_total": "counter",
    "etcd_network_peer_round_trip_time_seconds": "histogram",
    **{
        f"etcd_network_snapshot_{direction}_{name}": kind
        for direction in ("send", "receive")
        for name, kind in {
            "success": "counter",
            "failures": "counter",
            "inflights_total": "gauge",
            "total_duration_seconds": "histogram",
        }.items()
    },
}
OWN = ("python_", "raftkv_")
ALERTS = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_server_quota_backend_bytes",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_failures_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_id",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_keys_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_open_fds",
    "process_max_fds",
    "process_resident_memory_bytes",
]
"""Metrics used by the alerts and the dashboard that come with etcd."""


def scrape(endpoint: str) -> str:
    with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=60) as answer:
        assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8; escaping=underscores"
        return str(answer.read().decode())


def types(text: str) -> dict[str, str]:
    lines = (line.split() for line in text.splitlines() if line.startswith("# TYPE "))
    return {name: kind for _, _, name, kind in lines}


def values(text: str) -> dict[str, float]:
    """Return all samples by name and labels, without the labels for the service and type of a call."""
    found = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            labels = {name: value for name, value in sample.labels.items() if name not in ("grpc_type", "grpc_service")}
            if sample.labels.get("grpc_service", "etcd").startswith("etcd"):
                found[sample.name + "".join(f" {value}" for _, value in sorted(labels.items()))] = sample.value
    return found


@pytest.fixture(scope="module")
def metrics_port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory, metrics_port: int) -> Iterator[Process]:
    flags = ["--listen-metrics-urls", f"http://127.0.0.1:{metrics_port}", "--warning-apply-duration", "1ns"]
    flags += ["--metrics", "extensive", "--log-format", "json", "--log-level", "debug", "--enable-pprof"]
    with cluster(tmp_path_factory.mktemp("m0"), 1, *flags) as running:
        yield running.members[0]


@required
def test_names_and_types_match_etcd(member: Process, tmp_path: Path) -> None:
    with serve("etcd", tmp_path) as endpoint:
        etcd = scrape(endpoint)
    ours = scrape(member.endpoint)
    known = types(etcd) | OTHERS | WITH_PEERS
    found = types(ours)
    own = {name for name in found if name.startswith(OWN)}
    assert {name: kind for name, kind in found.items() if name not in own and known.get(name) != kind} == {}
    assert len(found) - len(own) > 60
    # Every status code has a time series from the start, because `rate()` misses the increment that creates one.
    handled = re.compile(r"^grpc_server_handled_total{.*}", re.MULTILINE)
    assert {*handled.findall(etcd)} - {*handled.findall(ours)} == set()


COMPARED = re.compile(r"etcd_mvcc_(put|delete|range|txn)_total|etcd_server_request_duration_seconds_count")


def compared_values(endpoint: str) -> dict[str, float]:
    # Parsing the whole page would take much longer than the calls.
    return values("\n".join(filter(COMPARED.match, scrape(endpoint).splitlines())))


def counted(endpoint: str) -> dict[str, dict[str, float]]:
    """Return how much each call increases the counters of operations and requests."""
    grown = {}
    get, put = (rpc_pb2.RequestOp(request_range=GET), rpc_pb2.RequestOp(request_put=PUT))
    compare = rpc_pb2.Compare(key=b"a", result=rpc_pb2.Compare.GREATER, target=rpc_pb2.Compare.VERSION)
    with Client(endpoint, timeout=CALL_SECONDS) as client:
        lease = client.lease(600).id
        for name, call in {
            "get": lambda: client.range("a"),
            "put": lambda: client.put("a", "1"),
            "put with the previous value": lambda: client.call(rpcs.PUT, rpc_pb2.PutRequest(key=b"a", prev_kv=True)),
            "put with a lease": lambda: client.put("leased/1", "1", lease=lease),
            "put with the same lease": lambda: client.put("leased/2", "1", lease=lease),
            "txn that writes": lambda: client.call(rpcs.TXN, rpc_pb2.TxnRequest(compare=[compare], success=[put])),
            "txn that writes twice": lambda: client.call(
                rpcs.TXN, rpc_pb2.TxnRequest(compare=[compare] * 2, success=[put, get])
            ),
            "txn that could write": lambda: client.call(
                rpcs.TXN, rpc_pb2.TxnRequest(compare=[compare], success=[get], failure=[put])
            ),
            "txn that reads": lambda: client.call(rpcs.TXN, rpc_pb2.TxnRequest(compare=[compare], success=[get])),
            "delete": lambda: client.delete("a"),
            "delete of a missing key": lambda: client.delete("a"),
            "delete with the previous value": lambda: client.call(
                rpcs.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"a", prev_kv=True)
            ),
            "failed get": lambda: client.range("a", revision=1000),
            "failed put": lambda: client.put("a", "1", lease=7),
            "revocation": lambda: client.revoke_lease(lease),
        }.items():
            before = compared_values(endpoint)
            with contextlib.suppress(errors.EtcdError, ClientError):
                call()
            after = compared_values(endpoint)
            grown[name] = {one: more for one in after if (more := after[one] - before.get(one, 0))}
    return grown


@required
def test_the_same_events_are_counted_as_in_etcd(member: Process, tmp_path: Path) -> None:
    with serve("etcd", tmp_path) as endpoint:
        etcd = counted(endpoint)
    assert counted(member.endpoint) == etcd
    assert all(etcd.values())


@required
@pytest.mark.parametrize("gates", ["AllAlpha=true,SetMemberLocalAddr=false", "AllBeta=false"])
def test_feature_gates_are_reported_as_in_etcd(tmp_path: Path, gates: str) -> None:
    found = []
    for kind in ("etcd", "raftkv"):
        with serve(kind, tmp_path / kind, flags=["--feature-gates", gates]) as endpoint:
            lines = re.findall(r"^etcd_server_feature_enabled.*", scrape(endpoint), re.MULTILINE)
            # raftkv has another default for this one.
            found.append({line for line in lines if "InitialCorruptCheck" not in line})
    assert found[0] == found[1] != set()


def test_whole_numbers_are_written_without_a_fraction(member: Process) -> None:
    """Like in etcd. Scripts compare the text, and Prometheus compares bucket bounds as text."""
    text = scrape(member.endpoint)
    assert re.findall(r'.*(?: |le=")\d+\.0(?:"|$).*', text, re.MULTILINE) == []
    assert "\netcd_server_has_leader 1\n" in text
    assert 'le="1.048576e+06"' in text


def test_requests_are_counted_and_timed(member: Process, metrics_port: int) -> None:
    before = values(scrape(member.endpoint))
    with member.client() as client:
        client.put("metrics/1", "12345")
        client.put("metrics/2", "12345")
        client.range("metrics/1")
        client.delete("metrics/1")
        with pytest.raises(errors.FutureRev):
            client.range("metrics/1", revision=1000)
        with pytest.raises(Exception, match="key is not provided"):
            client.put("", "")
    after = values(scrape(f"127.0.0.1:{metrics_port}"))
    grown = {name: after[name] - before.get(name, 0.0) for name in after}
    assert grown["etcd_mvcc_put_total"] == grown["etcd_debugging_mvcc_put_total"] == 2
    assert grown["etcd_mvcc_delete_total"] == grown["etcd_debugging_mvcc_keys_total"] == 1
    assert grown["etcd_mvcc_range_total"] == 2
    assert grown["etcd_server_apply_duration_seconds_count Put true v3"] == 2
    assert grown["etcd_server_apply_duration_seconds_count DeleteRange true v3"] == 1
    assert 0 < grown["etcd_server_apply_duration_seconds_sum Put true v3"] < 30
    assert grown["etcd_server_range_duration_seconds_count true"] == 1
    assert 0 < grown["etcd_server_range_duration_seconds_sum true"] < 30
    assert grown["etcd_server_range_duration_seconds_count false"] == 1
    assert grown["etcd_debugging_mvcc_total_put_size_in_bytes"] == 28
    assert grown["etcd_debugging_mvcc_current_revision"] == 3
    assert grown["grpc_server_started_total Put"] == 3
    assert grown["grpc_server_handled_total OK Put"] == 2
    assert grown["grpc_server_handled_total InvalidArgument Put"] == 1
    assert grown["grpc_server_msg_received_total Put"] == 3
    assert grown["grpc_server_msg_sent_total Put"] == 2
    assert grown["grpc_server_handling_seconds_count Put"] == grown["grpc_server_handling_seconds_bucket Put +Inf"] == 3
    assert 0 < grown["grpc_server_handling_seconds_sum Put"] < 30
    assert 'grpc_method="Lock",grpc_service="v3lockpb.Lock",grpc_type="unary"' in scrape(member.endpoint)
    assert grown["etcd_network_client_grpc_received_bytes_total"] > 40
    assert grown["etcd_network_client_grpc_sent_bytes_total"] > 40
    assert grown["etcd_server_proposals_applied_total"] == grown["etcd_server_proposals_committed_total"] == 3
    assert grown["etcd_server_slow_apply_total"] == 3
    assert after["etcd_server_has_leader"] == after["etcd_server_is_leader"] == 1
    assert after["etcd_server_proposals_pending"] == 0
    fsync = "etcd_disk_wal_fsync_duration_seconds"
    assert after[f"{fsync}_bucket +Inf"] == after[f"{fsync}_count"]
    assert grown["etcd_disk_wal_fsync_duration_seconds_count"] >= 3
    assert grown["etcd_disk_wal_write_bytes_total"] > 50
    assert grown["etcd_disk_wal_write_duration_seconds_count"] >= 3
    # The client begins with a health check.
    assert grown["etcd_server_client_requests_total unknown unary"] == 1 + 6


def test_requests_are_counted_by_client_version(member: Process) -> None:
    """The number of versions is limited, so clients cannot create ever more time series."""
    before = values(scrape(member.endpoint))
    request = rpc_pb2.RangeRequest(key=b"a").SerializeToString()
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"a")).SerializeToString()
    with grpc.insecure_channel(member.endpoint) as channel:
        get = channel.unary_unary("/etcdserverpb.KV/Range")
        for version in ("3.5", "3.5", "x" * 100, *map(str, range(100))):
            get(request, metadata=(("client-api-version", version),), timeout=60)
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([create]), timeout=60)
        assert next(watch)
        watch.cancel()
    after = values(scrape(member.endpoint))
    name = "etcd_server_client_requests_total"
    found = {key: value for key, value in after.items() if key.startswith(name)}
    assert found[f"{name} 3.5 unary"] == 2
    assert found[f"{name} 0 unary"] == 1
    assert found[f"{name} unknown stream"] - before.get(f"{name} unknown stream", 0) == 1
    assert sum(found.values()) - sum(value for key, value in before.items() if key.startswith(name)) == 104
    assert len(found) < 70


def test_maintenance_is_timed(member: Process, tmp_path: Path) -> None:
    before = values(scrape(member.endpoint))
    with member.client() as client:
        client.put("timed", "0")
        client.put("timed", "1")
        revision = client.put("timed", "2")
        client.admin.compact(revision, physical=True)
        client.admin.save_snapshot(tmp_path / "snapshot.db")
    for path in ("defragment", "hash"):
        post(member, f"/v3/maintenance/{path}", b"{}")
    after = values(scrape(member.endpoint))
    grown = {name: after[name] - before.get(name, 0.0) for name in after}
    assert grown["etcd_disk_backend_defrag_duration_seconds_count"] == 1
    assert grown["etcd_disk_backend_snapshot_duration_seconds_count"] == 1
    assert grown["etcd_mvcc_hash_rev_duration_seconds_count"] + grown["etcd_mvcc_hash_duration_seconds_count"] >= 1
    assert grown["etcd_debugging_mvcc_db_compaction_keys_total"] >= 1
    compactions = "etcd_debugging_mvcc_db_compaction"
    assert grown[f"{compactions}_total_duration_milliseconds_count"] == 1
    assert grown[f"{compactions}_pause_duration_milliseconds_count"] >= 1
    assert before[f"{compactions}_last"] == 0
    assert after[f"{compactions}_last"] == pytest.approx(time.time(), abs=60)
    assert after["etcd_disk_defrag_inflight"] == after["etcd_server_snapshot_apply_in_progress_total"] == 0
    assert grown["promhttp_metric_handler_requests_total 200"] == 1
    assert 5 < after["os_fd_used"] < after["os_fd_limit"]


def test_watches_and_leases_are_counted(member: Process) -> None:
    before = values(scrape(member.endpoint))
    with urllib.request.urlopen(
        f"http://{member.endpoint}/v3/watch", b'{"create_request":{"key":"YQ=="}} {"create_request":{"key":"Yg=="}}'
    ) as watch:
        assert b'"created":true' in watch.readline()
        assert b'"created":true' in watch.readline()
        during = values(scrape(member.endpoint))
        with member.client() as client:
            client.put("a", "1")
        assert b'"events"' in watch.readline()
        after = values(scrape(member.endpoint))
    assert during["etcd_debugging_mvcc_watch_stream_total"] == 1
    assert during["etcd_debugging_mvcc_watcher_total"] == 2
    sent = "grpc_server_msg_sent_total Watch"
    assert (during[sent] - before[sent], after[sent] - before[sent]) == (2, 3)
    granted = json.loads(post(member, "/v3/lease/grant", b'{"TTL":"60"}'))
    assert values(scrape(member.endpoint))["raftkv_leases"] == before["raftkv_leases"] + 1
    post(member, "/v3/lease/revoke", b'{"ID":"%s"}' % granted["ID"].encode())
    end = values(scrape(member.endpoint))
    assert end["raftkv_leases"] == before["raftkv_leases"]
    ttl = "etcd_debugging_lease_ttl_total_bucket"
    assert [end[f"{ttl} {bound}"] - before[f"{ttl} {bound}"] for bound in ("32", "64", "+Inf")] == [0, 1, 1]
    for name in ("granted", "revoked"):
        assert end[f"etcd_debugging_lease_{name}_total"] - before[f"etcd_debugging_lease_{name}_total"] == 1


def post(member: Process, path: str, body: bytes, **headers: str) -> bytes:
    request = urllib.request.Request(f"http://{member.endpoint}{path}", body, headers)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return bytes(answer.read())


def test_logs_and_pages_contain_no_values_or_secrets(member: Process) -> None:
    with member.client() as client:
        client.put("secrets/1", SECRET)
        client.range(prefix="secrets/")
    post(member, "/v3/kv/txn", b'{"success":[{"request_put":{"key":"c2VjcmV0cy8y","value":"aHVudGVyMg=="}}]}')
    try:
        post(member, "/v3/auth/authenticate", b'{"name":"root","password":"hunter2"}', authorization=SECRET)
    except urllib.error.HTTPError as error:
        error.close()
    wait_log(member, "a request took too long")
    lines = [json.loads(line) for line in member.log().splitlines()]
    assert any(line["msg"] == "a request took too long" for line in lines)
    with urllib.request.urlopen(f"http://{member.endpoint}/debug/stacks", timeout=60) as answer:
        stacks = answer.read().decode()
    assert "Stack for <Task" in stacks
    for text in (member.log(), scrape(member.endpoint), stacks):
        assert SECRET not in text
        assert "aHVudGVyMg" not in text


def test_metrics_of_peers(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--metrics", "extensive", *STABLE_LEADER) as three:
        check_peers(three, three.leader())


def check_peers(three: Cluster, leader: Process) -> None:
    with leader.client() as client:
        client.put("a", "1" * 1000)
    for member in three.members:
        # Wait until the member has applied the put.
        three.wait_ready(member)
    text = scrape(leader.endpoint)
    found = values(text)
    assert {name: kind for name, kind in types(text).items() if name in WITH_PEERS} == WITH_PEERS
    samples = {line.partition("{")[0].partition(" ")[0] for line in text.splitlines()}
    assert [name for name in ALERTS if name not in samples] == []
    for prefix in ("etcd_network_active_peers", "etcd_network_known_peers"):
        assert [value for name, value in found.items() if name.startswith(prefix)] == [1, 1]
    sent = [value for name, value in found.items() if name.startswith("etcd_network_peer_sent_bytes_total")]
    assert len(sent) == 2
    assert min(sent) > 1000
    with three.client() as client:
        ids = {one.endpoint: client.admin.status(one.endpoint).member_id for one in three.members}
    for name in ("sent_bytes_total", "sent_failures_total", "round_trip_time_seconds_count"):
        to = re.findall(rf'^etcd_network_peer_{name}{{To="(\w+)"}} ', text, re.MULTILINE)
        assert sorted(to) == sorted(f"{ids[one.endpoint]:x}" for one in three.members if one is not leader)
    assert [values(scrape(member.endpoint))["etcd_server_is_leader"] for member in three.members].count(1) == 1
