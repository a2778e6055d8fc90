"""`raftctl doctor` and `raftctl du` with real members of raftkv and etcd.

Guarantees: honest-doctor.
"""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv import errors
from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client
from raftkv.store.engine import MANIFEST
from raftkv.system import signals
from raftkv.testing import Cluster, MemberGroup, until
from tests.integration.cluster.store_files import flip_bit
from tests.support.certificates import Authority
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.in_process import raftctl
from tests.support.programs.servers import ETCD, KINDS, SLOW_KINDS, serve, serve_members
from tests.support.remedies import advised, doctor, writing
from tests.support.users import CHEAP

# A busy machine must not cause elections, which would be a real problem.
CALM = ("--heartbeat-interval", "100", "--election-timeout", "2000")
PASSWORD = "s3cret"


def problems(report: dict[str, Any]) -> list[str]:
    return [" ".join([one["code"], *one["members"]]) for one in report["findings"] if one["severity"] != "note"]


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with ForkingCluster(flags=[*CALM, "--auto-rejoin"]) as cluster:
        yield cluster


@pytest.fixture
def cluster(running: Cluster) -> Cluster:
    running.heal()
    return running


def test_a_healthy_cluster_has_no_problem_and_is_only_read(cluster: Cluster) -> None:
    leader = cluster.leader()
    with leader.client() as client:
        index = client.admin.status().raft_index
        done = raftctl("doctor", "--endpoints", leader.endpoint, "--observe", "1s")
        assert client.admin.status().raft_index == index
        *table, _, summary = done.stdout.decode().splitlines()
        assert summary == "Found no problem. 3 of 3 voters work, and the cluster tolerates 1 failure."
        assert (done.status, len(table)) == (0, 4)
        with writing(client):
            assert problems(doctor(cluster.endpoints)) == []


@pytest.mark.parametrize(("fault", "code"), [("kill", "down"), ("pause", "unresponsive")])
def test_a_silent_member_is_named(cluster: Cluster, fault: str, code: str) -> None:
    victim = cluster.followers()[0]
    getattr(cluster, fault)(victim)
    report = doctor(f"{victim.endpoint},{cluster.endpoints}")
    assert (problems(report), report["tolerated_failures"]) == ([f"{code} {victim.name}"], 0)


def test_an_isolated_member_is_named(cluster: Cluster) -> None:
    victim = cluster.followers()[0]
    cluster.isolate(victim)

    def drains_clients() -> bool:
        report = doctor(cluster.endpoints)
        assert (problems(report), report["tolerated_failures"]) == ([f"isolated {victim.name}"], 0)
        return "It drains its clients to the other members." in report["findings"][0]["evidence"]

    # The doctor must name it in every phase: while it trusts the leader, without one, and once it drains clients.
    assert any(drains_clients() for _ in range(20))


def test_a_slow_disk_is_named_only_while_it_is_slow(cluster: Cluster) -> None:
    victim = cluster.followers()[0]
    with cluster.leader().client() as client, writing(client):
        with cluster.slow_disk(victim, 0.3):
            found = problems(doctor(cluster.endpoints))
        assert set(found) - {f"lagging {victim.name}"} == {f"slow-disk {victim.name}"}
        cluster.wait_ready()
        assert problems(doctor(cluster.endpoints)) == []


def test_a_slow_link_is_named(cluster: Cluster) -> None:
    victim = cluster.followers()[0]
    cluster.delay(0.6, victim, cluster.others(victim))
    assert problems(doctor(cluster.endpoints)) == [f"slow-link {victim.name}"]


def test_a_full_disk_is_named(cluster: Cluster) -> None:
    victim = cluster.followers()[0]
    cluster.full_disk(victim)
    first = doctor(cluster.endpoints)["findings"][0]
    assert first["summary"] == f"The disk of {victim.name} is full, so the whole cluster refuses puts."


def test_a_repair_is_named_and_so_are_the_files_that_it_quarantines(cluster: Cluster) -> None:
    victim = cluster.followers()[0]
    with cluster.kill(victim):
        flip_bit(victim.data / "member/store" / MANIFEST, 20)
        cut = cluster.isolate(victim)
        victim.start()
        until(lambda: "fetching a store" in victim.log_file.read_text(), "the repair begins")
    (finding,) = doctor(cluster.endpoints)["findings"]
    assert (finding["code"], finding["members"]) == ("repairing", [victim.name])
    assert finding["evidence"][0].startswith("/readyz: this member is being repaired: ")
    advised(cluster.endpoints, "repairing", Remedy.WAIT_FOR_RETURN)
    cut.undo()
    cluster.wait_ready()
    assert [one["code"] for one in doctor(cluster.endpoints, "--observe=1s")["findings"]] == ["quarantined-files"]
    advised(cluster.endpoints, "quarantined-files", Remedy.DELETE_QUARANTINED_FILES)
    shutil.rmtree(victim.data / "member/quarantine")
    assert doctor(cluster.endpoints, "--observe=1s")["findings"] == []


def test_a_rejoining_member_is_named(cluster: Cluster) -> None:
    victim = cluster.followers()[0]
    with cluster.kill(victim):
        shutil.rmtree(victim.data / "member/wal")
        cluster.isolate(victim)
        victim.start()
        until(lambda: victim.responds("/livez"), "the member serves its health checks")
    assert problems(doctor(cluster.endpoints)) == [f"rejoining {victim.name}"]


@contextlib.contextmanager
def secured(kind: str, directory: Path) -> Iterator[tuple[MemberGroup, list[str]]]:
    """Run a cluster with TLS and authentication, and yield it with the flags of a client that has not logged in."""
    authority = Authority(directory / "pki")
    tls, (certificate, key) = authority.client_tls("nobody"), authority.issue("server")
    flags = [*CALM, *CHEAP, "--client-cert-auth", "--peer-client-cert-auth", "--peer-cert-allowed-cn=server"]
    for side in ("--", "--peer-"):
        flags += [f"{side}cert-file={certificate}", f"{side}key-file={key}", f"{side}trusted-ca-file={authority.file}"]
    with serve_members(kind, directory, 3, *flags, tls=tls, peer_tls=True) as group, group.client() as client:
        client.put("a/b", "c")
        for name in ("root", "guest"):
            client.auth.add_user(name, PASSWORD)
        client.auth.grant_role("root", "root")
        client.auth.enable()
        yield group, [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}"]


@pytest.mark.parametrize("kind", SLOW_KINDS)
def test_tls_and_authentication_down_to_a_lost_quorum(kind: str, tmp_path: Path) -> None:
    with secured(kind, tmp_path) as (group, tls):
        root, endpoints = [*tls, "--user=root", f"--password={PASSWORD}"], group.endpoints
        report = doctor(endpoints, *root, "--observe=1s")
        assert report["findings"] == []
        notes = doctor(endpoints, *root, "--observe=1s", "--user=guest")["findings"]
        assert [(one["severity"], one["code"]) for one in notes] == [("note", "not-compared")]
        assert json.loads(raftctl("du", "--endpoints", endpoints, *root, "-w", "json").stdout)["bytes"] == 4
        assert raftctl("doctor", "--endpoints", endpoints, *root, "--password=hunter2").status == 2
        paused, killed = (group[one["name"]] for one in report["members"] if one["role"] == "follower")
        paused.pause()
        assert problems(doctor(endpoints, *root)) == [f"unresponsive {paused.name}"]
        killed.kill()
        found = problems(doctor(endpoints, *root, "--command-timeout=3s"))
        assert sorted(one.split()[0] for one in found) == ["down", "no-quorum", "unresponsive"]
        paused.signal(signals.SIGCONT)


@pytest.mark.parametrize("kind", KINDS)
def test_an_expired_peer_certificate_is_named_before_a_peer_needs_it(kind: str, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    certificate, key = authority.issue("peer", expired=True)
    flags = [f"--peer-cert-file={certificate}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={authority.file}"]
    with serve_members(kind, tmp_path, 1, *flags, "--peer-client-cert-auth", peer_tls=True) as group:
        (finding,) = doctor(group.endpoints, "--observe=1s")["findings"]
    assert finding["summary"].startswith("The peer certificate of m0 expired ")


@pytest.mark.parametrize("kind", [ETCD])
def test_the_suggested_commands_cure_a_full_member(kind: str, tmp_path: Path) -> None:
    with (
        serve(kind, tmp_path, flags=["--quota-backend-bytes=2000000"]) as endpoint,
        Client(endpoint, timeout=60) as client,
    ):

        def full() -> bool:
            try:
                client.put("key", bytes(50_000))
            except errors.NoSpace:
                return True
            return False

        until(full, "the quota is reached")
        (finding,) = doctor(endpoint, "--observe=1s")["findings"]
        assert (finding["code"], finding["members"]) == ("full", ["m0"])
        for command in finding["commands"]:
            assert raftctl(*command.split()[1:], RAFTCTL_ENDPOINTS=endpoint, RAFTCTL_COMMAND_TIMEOUT="60s").status == 0
        assert not full()


@pytest.mark.parametrize("kind", KINDS)
def test_du_of_a_cluster_and_of_its_snapshot(kind: str, tmp_path: Path) -> None:
    with serve(kind, tmp_path) as endpoint, Client(endpoint, timeout=60) as client:
        for key, size in (
            ("/r/a/1", 5000),
            ("/r/a/1", 994),
            ("/r/a/2", 994),
            ("/r/b/1", 94),
            ("/r/c", 0),
            (b"\xff\n", 8),
        ):
            client.put(key, bytes(size))
        client.admin.save_snapshot(tmp_path / "backup.db")
        *lines, history = raftctl("du", "--endpoints", endpoint, "--top", "2").stdout.decode().splitlines()
        assert history.startswith("History and overhead: ")
        assert lines == [
            "   SIZE  KEYS  PREFIX",
            "2.1 KiB     4  /r/",
            "2.0 KiB     2    /r/a/",
            "  100 B     1    /r/b/",
            "    4 B     1    (1 more)",
            r"   10 B     1  \xff\x0a",
            "2.1 KiB     5  total at revision 7",
        ]
    saved = json.loads(raftctl("du", "/r/", "--from", str(tmp_path / "backup.db"), "-w", "json").stdout)
    assert (saved["revision"], saved["keys"], saved["bytes"], saved["history_bytes"]) == (7, 4, 2104, 5006)
    assert [one["prefix"] for one in saved["children"]] == ["/r/a/", "/r/b/", "/r/c"]
    missing = raftctl("du", "--from", str(tmp_path / "missing.db"))
    assert (missing.status, missing.stderr.startswith("Error: cannot read ")) == (1, True)


def test_du_shows_the_history_that_a_compaction_frees(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=60) as client:

        def history(*prefix: str) -> int | None:
            usage = json.loads(raftctl("du", *prefix, "--endpoints", endpoint, "-w", "json").stdout)
            return usage.get("history_and_overhead_bytes")

        for _ in range(11):
            client.put("key", bytes(100_000))
        assert 1_000_000 <= history() < 1_100_000
        assert history("k") is None
        client.admin.compact(client.put("other", ""), physical=True)
        assert history() < 200_000
