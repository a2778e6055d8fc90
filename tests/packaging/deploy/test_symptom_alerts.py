"""The alerts on symptoms, with the scrapes of real members during incidents and during normal work.

promtool replays the scrapes to the unchanged rules, as if they were a minute apart. So an hour takes seconds, and the
speed of the machine changes only the durations that the members measure.
"""

import json
import re
import time
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator
from pathlib import Path

import grpc
import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.drain import USER_AGENT
from raftkv.testing import MemberProcess, until
from tests.packaging.deploy.alert_rules import RULES, RULES_FILE, needs_prometheus, promtool
from tests.support.load.grpc_protocol import RANGE
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, START_SECONDS, cluster
from tests.support.users import CHEAP, call, set_up

pytestmark = needs_prometheus

QUOTA_BYTES = 6 << 20
QUOTA = f"--quota-backend-bytes={QUOTA_BYTES}"
METRICS = {name for rule in RULES for name in re.findall(r"(\w+)\{", rule["expr"])}
SAMPLE = re.compile(rf"^({'|'.join(METRICS)})(?:\{{(.*)\}})? (\S+)$", re.MULTILINE)
SLOW = "RaftkvSlowDisk|RaftkvSlowWrites"
"""The alerts that a busy machine may rightly raise."""


class Recording:
    """Scrapes of members, which count as one a minute."""

    def __init__(self, directory: Path, members: Iterable[MemberProcess]) -> None:
        self._file = directory / "recording.yml"
        self._members = list(members)
        self._scrapes: list[dict[str, float]] = []

    def minutes(self, count: int) -> Iterator[int]:
        """Yield `count` times, and scrape all members after each."""
        for minute in range(count):
            yield minute
            self._scrapes.append(dict(sample for member in self._members for sample in _samples(member)))

    def total(self, *parts: str) -> float:
        """Return the sum of the series in the last scrape whose name or labels contain all `parts`."""
        return sum(value for series, value in self._scrapes[-1].items() if all(part in series for part in parts))

    def expect(self, *alerts: str, ignored: str = SLOW) -> None:
        """Check that exactly these alerts have fired so far."""
        series = [
            {"series": name, "values": " ".join(f"{one[name]:f}" if name in one else "_" for one in self._scrapes)}
            for name in set().union(*self._scrapes)
        ]
        check = {
            "expr": f'group by (alertname) (last_over_time(ALERTS{{alertstate="firing", alertname!~"{ignored}"}}[1d]))',
            "eval_time": f"{len(self._scrapes) - 1}m",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts],
        }
        test = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
        self._file.write_text(json.dumps({"rule_files": [str(RULES_FILE)], "tests": [test]}))
        promtool("test", "rules", str(self._file))


def _page(member: MemberProcess) -> str:
    with urllib.request.urlopen(f"http://{member.endpoint}/metrics", timeout=CALL_SECONDS) as response:
        return str(response.read().decode())


def _samples(member: MemberProcess) -> Iterator[tuple[str, float]]:
    """Yield the samples that the rules read, with the labels that Prometheus adds."""
    for name, labels, value in SAMPLE.findall(_page(member) + "up 1"):
        # Most status codes never occur, and would only slow promtool down.
        if (name, value) != ("grpc_server_handled_total", "0"):
            yield f'{name}{{job="raftkv",instance="{member.name}",{labels}}}', float(value)


def test_every_put_is_refused_among_many_gets(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one, one.client() as client:
        recording = Recording(tmp_path, one.members)
        for _ in recording.minutes(8):
            for _ in range(100):
                client.get("key")
            for _ in range(3):
                with pytest.raises(errors.RequestTooLarge):
                    client.put("key", bytes(1_600_000))
        recording.expect("RaftkvCallsFailing")


@pytest.mark.parametrize("error", [errors.InvalidAuthToken, errors.FutureRev])
def test_every_get_has_a_stale_token_or_a_future_revision(tmp_path: Path, error: type[errors.EtcdError]) -> None:
    with cluster(tmp_path, 1, *CHEAP) as one, one.client() as client:
        if error is errors.InvalidAuthToken:
            set_up(client)
        token = "stale.1" if error is errors.InvalidAuthToken else ""
        get = rpc_pb2.RangeRequest(key=b"key", revision=1000).SerializeToString()
        recording = Recording(tmp_path, one.members)
        for _ in recording.minutes(8):
            for _ in range(3):
                assert call(one.members[0].endpoint, RANGE, token, get)[1] == error.TEXT
        recording.expect("RaftkvCallsFailing")


def test_puts_take_210_ms(tmp_path: Path) -> None:
    with ForkingCluster(1) as one, one.members[0].client(timeout=CALL_SECONDS) as client:
        recording = Recording(tmp_path, one.members)
        with one.slow_disk(one.members[0], 0.21):
            for _ in recording.minutes(8):
                client.put("key", "value")
        recording.expect("RaftkvSlowWrites", ignored="RaftkvSlowDisk")


@pytest.mark.parametrize(("full_after", "warned_after"), [(30, 12), pytest.param(240, 60, marks=pytest.mark.soak)])
def test_the_quota_fills(tmp_path: Path, full_after: int, warned_after: int) -> None:
    with cluster(tmp_path, 1, QUOTA) as one, one.client() as client:
        recording = Recording(tmp_path, one.members)
        for _ in recording.minutes(60):
            pass
        for _ in recording.minutes(warned_after):
            client.put("key", bytes(QUOTA_BYTES // full_after))
        recording.expect("RaftkvQuotaFilling")


def test_the_sawtooth_of_hourly_compaction_is_quiet(tmp_path: Path) -> None:
    """The history grows by 30% of the quota in each hour, as in a store that is full two hours later."""
    with cluster(tmp_path, 1, QUOTA) as one, one.client() as client:
        value = bytes(QUOTA_BYTES // 200)
        revisions = [client.put("key", value) for _ in range(119)]
        recording = Recording(tmp_path, one.members)
        for minute in recording.minutes(122):
            if minute % 60 == 1:
                client.admin.compact(revisions[-60], physical=True)
            revisions.append(client.put("key", value))
        assert 0.25 < recording.total("size_in_use") / QUOTA_BYTES < 0.4
        recording.expect()


def test_expected_errors_and_a_single_failure_are_quiet(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one, one.client() as client, grpc.insecure_channel(one.members[0].endpoint) as channel:
        client.put("key", "1")
        client.admin.compact(client.put("key", "2"))
        holder, waiter = client.lease(3600).id, client.lease(3600).id

        def lock(lease: int, timeout: str) -> None:
            # A gRPC client would cancel the call at its deadline, usually before the member does.
            url, body = f"http://{one.members[0].endpoint}/v3/lock/lock", b'{"name":"YQ==","lease":"%d"}' % lease
            request = urllib.request.Request(url, body, {"Grpc-Timeout": timeout})
            urllib.request.urlopen(request, timeout=CALL_SECONDS).close()

        lock(holder, "1M")
        watch = channel.stream_stream("/etcdserverpb.Watch/Watch", rpc_pb2.WatchRequest.SerializeToString)
        create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"key"))
        recording = Recording(tmp_path, one.members)
        for minute in recording.minutes(10):
            if minute == 1:
                with pytest.raises(errors.RequestTooLarge):
                    client.put("key", bytes(1_600_000))
            for _ in range(3):
                with pytest.raises(errors.Compacted):
                    client.range("key", revision=1)
                with pytest.raises(errors.LeaseNotFound):
                    client.put("key", "3", lease=7)
                with pytest.raises(urllib.error.HTTPError) as timed_out:
                    lock(waiter, "20m")
                timed_out.value.close()
                stream = watch(iter([create]), CALL_SECONDS)
                next(stream)
                stream.cancel()
        assert recording.total('"Lock"', '"DeadlineExceeded"') == 30
        recording.expect()


def test_drained_attempts_are_not_failures(tmp_path: Path) -> None:
    with ForkingCluster(3) as three:
        member = three.followers()[0]
        with grpc.insecure_channel(member.endpoint, [("grpc.primary_user_agent", USER_AGENT)]) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", rpc_pb2.PutRequest.SerializeToString)
            three.isolate(member)
            until(lambda: "\nraftkv_draining_clients 1" in _page(member), "it drains", START_SECONDS, pause=0.2)
            recording = Recording(tmp_path, three.members)
            for _ in recording.minutes(8):
                for _ in range(5):
                    with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
                        put(rpc_pb2.PutRequest(key=b"key"), CALL_SECONDS)
        assert recording.total('"Put"', '"Unavailable"') == 40
        recording.expect(ignored=f"{SLOW}|.*Leader|RaftkvFrequentElections")


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_a_healthy_kubernetes_cluster_raises_no_alert(tmp_path: Path) -> None:
    """The API server compacts every five seconds, which count as its usual five minutes."""
    with cluster(tmp_path / "members", 3, *STABLE_LEADER, *STORE_FLAGS) as three:
        plane = ControlPlane(tmp_path / "plane", ",".join(member.endpoint for member in three.members))
        recording = Recording(tmp_path, three.members)
        with plane.api_server("--etcd-compaction-interval=5s"), plane.controller_manager():
            plane.kubectl("create", "deployment", "web", "--image=web")
            for minute in recording.minutes(45):
                if minute % 3 == 0:
                    plane.kubectl("scale", "deployment", "web", f"--replicas={1 + minute % 10}")
                time.sleep(1)
            assert plane.get("pods")["items"]
        assert recording.total('"Txn"', '"OK"') > 300
        assert recording.total('"Compact"', '"OK"') > 3
        recording.expect(ignored="")
