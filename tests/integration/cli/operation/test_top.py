"""`raftctl top` with real members, and the clients that `raftctl doctor` names."""

import json
import os
import pty
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import until
from tests.support.incident import KINDS, LEAKED_WATCHERS, Host, Incident, measure_of
from tests.support.paths import ROOT
from tests.support.programs import stand_in
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import STABLE_LEADER, START_SECONDS, Cluster, cluster, free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS, environment
from tests.support.programs.servers import ETCD, serve
from tests.support.remedies import doctor
from tests.support.terminal import CURSOR_UP, TERMINAL
from tests.support.users import CHEAP, PASSWORD, set_up

AS_ROOT = f"--user=root:{PASSWORD}"


def top(endpoints: str, *flags: str) -> dict[str, Any]:
    done = raftctl("top", "--endpoints", endpoints, "--since=1h", "-w", "json", *flags)
    assert done.status == 0, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def first_hosts(found: dict[str, Any]) -> dict[str, Host]:
    firsts = {measure: loads[0] for measure, loads in found["measures"].items() if loads}
    return {measure: Host(one["host"], one["user"], one["prefix"]) for measure, one in firsts.items()}


many_hosts = pytest.mark.skipif(sys.platform != "linux", reason="only on Linux are all of 127.0.0.0/8 local")


@many_hosts
def test_each_culprit_of_an_incident_is_named_first(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER, *CHEAP) as members:
        given, lost = members.serving_members(members.leader())
        incident = Incident(members, 1, [kinds[0] for kinds in KINDS.values()])
        culprits = {measure_of(kind): host for kind, host in incident.culprits.items()}
        with incident.watching():
            incident.load()
            found = top(given.endpoint, AS_ROOT, *LONG_TIMEOUTS)
            table = raftctl(
                "top", "--endpoints", given.endpoint, AS_ROOT, "--since=10m", *LONG_TIMEOUTS
            ).stdout.decode()
        assert (first_hosts(found), found["unreached"]) == (culprits, {})
        assert found["measures"]["watchers"][0]["amount"] == 3 * LEAKED_WATCHERS
        rows = {line.split()[0]: line.split() for line in table.splitlines()}
        for measure, host in culprits.items():
            assert rows[measure][-3:] == [host.address, host.user, host.prefix or "-"]
            assert rows[measure][1].startswith("~") == (measure != "watchers")
        assert len(table.splitlines()) < 24
        assert " ".join(rows["MEASURE"]) in " ".join((ROOT / "docs/runbook.md").read_text().split())

        # All hosts have disconnected. Only their watchers are gone with them.
        del culprits["watchers"]
        until(lambda: first_hosts(top(given.endpoint, AS_ROOT, *LONG_TIMEOUTS)) == culprits, "only the past remains")

        for flags in ([], [f"--user={culprits['writes'].user}:{PASSWORD}"]):
            denied = raftctl("top", "--endpoints", given.endpoint, *flags, *LONG_TIMEOUTS)
            assert (denied.status, "top needs the role root" in denied.stderr) == (1, True)

        lost.kill()

        def without_one_member() -> bool:
            done = raftctl(
                "top", "--endpoints", given.endpoint, AS_ROOT, "--since=1h", "-wjson", "--command-timeout=2s"
            )
            found.update(json.loads(done.stdout or "{}"))
            return list(found["unreached"]) == [lost.name]

        until(without_one_member, "only the killed member is missing", START_SECONDS)
        assert first_hosts(found) == culprits


@many_hosts
def test_every_form_of_load_is_named(tmp_path: Path) -> None:
    kinds = [kind for kinds in KINDS.values() for kind in kinds[1:]]
    with cluster(tmp_path, 1, *CHEAP) as members:
        incident = Incident(members, 1, kinds)
        for kind, host in incident.culprits.items():
            incident.misbehave(kind, host)
        found = top(members.endpoints, AS_ROOT, "--limit=100", *LONG_TIMEOUTS)
        earlier = top(members.endpoints, AS_ROOT, "--until=59m", *LONG_TIMEOUTS)
        later = top(members.endpoints, AS_ROOT, "--until=1ms", *LONG_TIMEOUTS)
        before_start = raftctl("top", "--endpoints", members.endpoints, AS_ROOT, "--until=58m", *LONG_TIMEOUTS)
    assert b"There are no samples of this period" in before_start.stdout
    for kind, host in incident.culprits.items():
        measure = measure_of(kind)
        row = next(one for one in found["measures"][measure] if one["host"] == host.address)
        assert Host(row["host"], row["user"], row["prefix"]) == host, kind
        assert row["amount"] * found["seconds"] > (1e6 if measure == "read" else 150), kind
    assert (len(earlier["measures"]["failures"]), len(later["measures"]["failures"])) == (0, 1)


def test_calls_of_unknown_methods_count(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as members, grpc.insecure_channel(members.endpoints) as channel:
        for _ in range(500):
            with pytest.raises(grpc.RpcError, match="unknown service"):
                channel.unary_unary("/etcdserverpb.Old/Get")(b"", timeout=START_SECONDS)
        found = top(members.endpoints, *LONG_TIMEOUTS)["measures"]
    assert found["failures"][0]["prefix"] == "(unknown method)"


@pytest.mark.soak
def test_under_an_api_server_the_rows_name_a_key_and_resources(tmp_path: Path) -> None:
    with cluster(tmp_path / "members", 1, *STORE_FLAGS) as members:
        plane = ControlPlane(tmp_path / "plane", members.endpoints)

        def objects(kind: str, names: Iterable[str]) -> list[dict[str, Any]]:
            return [
                {"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "labels": {"n": f"n{number}"}}}
                for number, name in enumerate(names)
            ]

        with plane.api_server():
            began, many = time.monotonic(), [f"n{number}" for number in range(120)]
            items = objects("ConfigMap", ["hot"] * 360) + objects("Secret", many) + objects("ServiceAccount", many)
            plane.kubectl("apply", "--server-side", "-f-", stdin="\n".join(map(json.dumps, items)))
            found = top(members.endpoints, f"--since={time.monotonic() - began:f}s", *LONG_TIMEOUTS)
    hot, *others = found["measures"]["writes"]
    assert (hot["prefix"], hot["share"]) == ("/registry/configmaps/default/hot", pytest.approx(0.6, abs=0.15))
    assert {one["prefix"] for one in others} == {"/registry/secrets/default/", "/registry/serviceaccounts/default/"}


def test_the_doctor_names_the_client_that_fills_the_quota_only_to_root(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, f"--quota-backend-bytes={32 << 20}") as members, members.client() as client:
        for _ in range(54):
            client.put("/ann/hot", os.urandom(1 << 19))
        set_up(client)

        def findings(user: str) -> list[dict[str, Any]]:
            report = doctor(members.endpoints, f"--user={user}:{PASSWORD}", "--observe=1s", *LONG_TIMEOUTS)
            return [one for one in report["findings"] if one["code"] == "quota"]

        until(lambda: findings("ann"), "the store is nearly full")
        (plain,), (named,) = findings("ann"), findings("root")
    assert (len(plain["evidence"]), len(named["evidence"])) == (1, 3)
    assert named["evidence"][1].startswith("The client 127.0.0.1 caused 100% of the bytes written in the last ")
    assert named["evidence"][1].endswith("/s, mostly at /ann/hot.")


def test_the_doctor_names_a_client_that_leaks_leases_and_the_member_that_it_could_not_ask(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as members:
        leader = members.leader()
        _, lost = members.serving_members(leader)
        with leader.client() as client:
            for _ in range(300):
                client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=3600))
            alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=leader.member_id, alarm=pb.NOSPACE)
            client.call(rpcs.ALARM, alarm)
        lost.kill()
        evidence: list[str] = []

        def names_a_client() -> bool:
            # A long timeout would be spent on the killed member.
            done = raftctl("doctor", "--endpoints", leader.endpoint, "--observe=1s", "--command-timeout=2s", "-wjson")
            findings = json.loads(done.stdout or "{}").get("findings", [])
            evidence[:] = (line for one in findings if one["code"] == "full" for line in one["evidence"])
            return "The client 127.0.0.1 caused 100% of the grants of leases in the last " in str(evidence)

        until(names_a_client, "the doctor names the client", START_SECONDS)
    assert f"Could not reach {lost.name}, so its clients are missing: " in str(evidence)


def test_a_member_whose_url_does_not_work_is_reached_through_another(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, *STABLE_LEADER) as members:
        given, closed, misleading = members.members
        closed.set_flag("--advertise-client-urls", f"http://127.0.0.1:{free_ports(1)[0]}")
        misleading.set_flag("--advertise-client-urls", f"http://localhost:{given.endpoint.rpartition(':')[2]}")
        members.start()
        with closed.client() as one, misleading.client() as two, one.watch("k"), two.watch("k"), two.watch("k"):

            def counts_all() -> bool:
                found = top(given.endpoint, *LONG_TIMEOUTS)
                return len(found["members"]) == 3 and [load["amount"] for load in found["measures"]["watchers"]] == [3]

            until(counts_all, "the watchers of both members are counted once")


def test_a_terminal_is_refreshed_until_ctrl_c(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    shown = bytearray()

    def shows(text: bytes) -> bool:
        while select.select([ours], [], [], 0)[0]:
            shown.extend(os.read(ours, 65536))
        return text in shown

    with cluster(tmp_path, 1) as members, members.client() as client, open(ours), open(theirs):
        command = [stand_in.raftctl(), "top", "--endpoints", members.endpoints]
        variables = environment(**TERMINAL, LINES="24", RAFTCTL_COMMAND_TIMEOUT="60s")
        with subprocess.Popen(command, stdout=theirs, stderr=subprocess.PIPE, env=variables) as process:
            try:
                until(lambda: shows(b"marks an estimate"), "the first table is shown", START_SECONDS)
                with client.watch(b"evil\x1b[2J"):
                    until(lambda: shows(rb"evil\x1b[2J"), "a later table has the watcher", START_SECONDS)
                process.send_signal(signal.SIGINT)
                assert (process.communicate(timeout=START_SECONDS)[1], process.returncode) == (b"", -signal.SIGINT)
            finally:
                process.kill()
        # It redraws in place, and never clears the screen.
        assert (shows(CURSOR_UP.encode()), shows(b"\x1b[2J")) == (True, False)
        assert shown.rfind(b"\x1b[?25h") > shown.rfind(b"\x1b[?25l")


@pytest.mark.parametrize("kind", [ETCD])
def test_on_etcd_it_says_that_it_needs_raftkv(kind: str, tmp_path: Path) -> None:
    with serve(kind, tmp_path) as endpoint:
        done = raftctl("top", "--endpoints", endpoint, *LONG_TIMEOUTS)
    assert (done.status, done.stderr.startswith("Error: top needs raftkv: ")) == (1, True)


@pytest.mark.parametrize("since", ["0s", "-1m", "61m"])
def test_a_period_that_members_do_not_remember_is_refused(since: str) -> None:
    done = raftctl("top", f"--since={since}")
    assert (done.status, "from 1s to 1h" in done.stderr) == (128, True)


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        (["--until=-10m"], "--until -600s is out of range: give 0s or more"),
        (["--until=1h"], "less than 3600s"),
        (["--since=5m", "--until=5m"], "less than 300s"),
    ],
)
def test_a_period_must_end_between_its_start_and_now(flags: list[str], advice: str) -> None:
    done = raftctl("top", *flags)
    assert (done.status, advice in done.stderr) == (128, True)
