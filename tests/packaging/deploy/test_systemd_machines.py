"""A cluster's life under a real systemd, by the guide, while etcd's Go client writes and checks.

Guarantees: safe-rollouts.
"""

import re
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.packaging.deploy.units import RUNBOOK, SYSTEMD, Server, block, download_packages
from tests.support.machines import cgroups_of, host_state, private_network
from tests.support.nodes.writer import writing

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not SYSTEMD.exists(), reason="systemd is not installed"),
]
RAFTCTL = "raftctl --credentials root"
APPLICATION = """
[Unit]
After=multi-user.target
DefaultDependencies=no
[Service]
ExecStart=/usr/bin/sleep infinity
[Install]
WantedBy=multi-user.target
"""


def members(server: Server) -> dict[str, str]:
    """Return the IDs of the voters by name."""
    rows = [
        line.split(", ") for line in server.shell(f"{RAFTCTL} --endpoints {server.client_url} member list").splitlines()
    ]
    return {row[2]: row[0] for row in rows if row[-1] == "false"}


def form_the_cluster(servers: Sequence[Server]) -> None:
    first, *others = servers
    first.boot()
    first.install()
    first.shell(block("cluster init"))
    first.receive(first)
    first.enable()
    first.wait_for(
        ActiveState="activating", StatusText=f"waiting for other members: .* are missing, .*{others[0].peer_url}"
    )
    for server in others:
        server.boot()
        server.install(like=first)
        server.receive(first)
        server.enable()
    for server in servers:
        server.wait_serving()
    table = first.shell(block("endpoint status"))
    assert all(server.client_url in table for server in servers)


def the_sandbox_holds(servers: Sequence[Server]) -> None:
    server = servers[0]
    pid = server.show()["MainPID"]
    status = dict(re.findall(r"(\w+):\s+(\w+)", server.shell(f"cat /proc/{pid}/status")))
    assert status["Uid"] == server.shell("id -u raftkv").strip()
    assert (int(status["CapBnd"], 16), status["NoNewPrivs"], status["Seccomp"]) == (0, "1", "2")
    # As root, so that only the mounts can refuse.
    inside = ("nsenter", f"--target={pid}", "--mount")
    for directory in ("/etc", "/opt/raftkv", "/var/lib", "/root"):
        assert "Read-only" in server.machine.attempt(*inside, "touch", f"{directory}/probe").stderr
    server.machine.run(*inside, "sh", "-ec", "touch /tmp/probe; test ! -e /root/raftkv; test -w /var/lib/raftkv")
    server.shell("test ! -e /tmp/probe")


def sighup_is_ignored(servers: Sequence[Server]) -> None:
    for server in servers:
        pid = server.show()["MainPID"]
        server.shell("systemctl kill --signal=HUP raftkv")
        server.shell(f"{RAFTCTL} --endpoints {server.client_url} endpoint health")
        assert server.wait_serving()["MainPID"] == pid


def a_killed_leader_is_restarted(servers: Sequence[Server]) -> None:
    leader = max(servers, key=lambda one: one.wait_serving()["StatusText"] == "serving as the leader")
    leader.shell("systemctl kill --signal=KILL raftkv")
    leader.wait_for(NRestarts="1", ActiveState="active")


def sighup_during_the_start_causes_a_restart(servers: Sequence[Server]) -> None:
    """Python cannot ignore the signal from the beginning. To systemd, any exit before the readiness is a failure."""
    server = servers[0]
    server.shell("systemctl stop raftkv; systemctl start --no-block raftkv")
    server.shell("until systemctl kill --signal=HUP --kill-whom=main raftkv; do :; done")
    server.wait_serving()


def a_rolling_restart_changes_the_settings(servers: Sequence[Server]) -> None:
    for server in servers:
        server.configure("RAFTKV_AUTO_COMPACTION_RETENTION=24h")
        server.shell("systemctl restart raftkv")
        assert server.show()["StatusText"].startswith("serving as")
        assert "SIGTERM" in "".join(server.journal())


def a_member_with_a_new_disk_rejoins(servers: Sequence[Server]) -> None:
    server, before = servers[1], members(servers[0])
    server.shell("systemctl stop raftkv; rm -r /var/lib/raftkv; systemctl start raftkv")
    after = members(server)
    assert set(after) == set(before)
    assert [name for name in after if after[name] != before[name]] == [server.name]


def the_journal_has_priorities(servers: Sequence[Server]) -> None:
    server = servers[1]
    server.configure("RAFTKV_LOG_LEVEL=loud")
    assert server.machine.attempt("systemctl", "restart", "raftkv").returncode != 0
    server.configure("RAFTKV_LOG_LEVEL=info")
    server.wait_serving()
    assert any(re.match("raftkv: .*loud", line) for line in server.journal("--priority=err"))
    warnings, information = server.journal("--priority=warning..warning"), server.journal("--priority=info..info")
    assert any("has rejoined" in line for line in warnings)
    assert {line.split()[1] for line in warnings} == {"warn"}
    assert {line.split()[1] for line in information} == {"info"}


def memory_max_is_noticed(servers: Sequence[Server]) -> None:
    server = servers[2]
    controllers = server.shell("cat /sys/fs/cgroup/cgroup.controllers || true").split()
    if "memory" not in (*cgroups_of(), *controllers):
        print("not checked: the host does not delegate the memory controller")
        return
    server.machine.write("/etc/systemd/system/raftkv.service.d/override.conf", block("MemoryMax"))
    server.shell("systemctl daemon-reload; systemctl restart raftkv")
    fetch = (
        f"import urllib.request as r; print(r.urlopen('http://{server.machine.address}:2381/metrics').read().decode())"
    )
    metrics = server.machine.run("/opt/raftkv/bin/python", "-c", fetch)
    (limit,) = re.findall(r"^raftkv_memory_limit_bytes (.*)", metrics, re.MULTILINE)
    assert float(limit) == int(server.show()["MemoryMax"])


def one_machine_of_three_boots(servers: Sequence[Server]) -> None:
    def count_stops() -> int:
        return sum(line.endswith("raftkv: stopped") for line in first.journal())

    first, second, third = servers
    first.machine.write("/etc/systemd/system/application.service", APPLICATION)
    first.shell("systemctl enable application")
    stops = count_stops()
    first.shut_down()
    second.machine.power_off()
    third.machine.power_off()

    first.boot()
    first.wait_for(unit="application", ActiveState="active")
    shown = first.wait_for(ActiveState="activating", StatusText="waiting for a quorum")
    assert shown["StatusText"] == re.findall(r'Status: "(.*)"', block("Status:"))[0]
    assert shown["StatusText"] in first.machine.attempt("systemctl", "status", "--full", "raftkv").stdout
    assert first.machine.attempt("systemctl", "is-system-running").stdout == "starting\n"
    assert count_stops() == stops + 1, "the shutdown has not stopped the member in order"

    for server in (second, third):
        server.boot()
        first.wait_serving()
        server.wait_serving()


def renewed_certificates_need_no_restart(servers: Sequence[Server]) -> None:
    servers[0].shell("raftctl cluster renew")
    for server in servers:
        server.receive(servers[0])
        server.shell(f"{RAFTCTL} --endpoints {server.client_url} endpoint health")
        assert any("reloaded the TLS files" in line for line in server.journal())


def grow_to_five(servers: Sequence[Server]) -> None:
    servers[0].shell(f"{block('n5=').strip()} --folder-only")
    for server in servers[3:]:
        server.boot()
        server.install(like=servers[0])
        server.receive(servers[0])
        server.enable()
        server.wait_for(ActiveState="activating", StatusText="waiting to be added")
    servers[0].shell(block("n5="))
    for server in servers:
        server.wait_serving()
    assert set(members(servers[4])) == {server.name for server in servers}


def a_member_that_was_removed_while_down_stays_down(servers: Sequence[Server]) -> None:
    """A unit that is going to be restarted would be `activating`."""
    stopped, *kept = servers
    raftctl = f"{RAFTCTL} --endpoints {kept[0].client_url}"
    stopped.configure("RAFTKV_AUTO_REJOIN=false")
    stopped.shell("systemctl stop raftkv")
    kept[0].shell(f"{raftctl} member remove {members(kept[0])[stopped.name]}")
    assert stopped.machine.attempt("systemctl", "start", "raftkv").returncode != 0
    stopped.wait_for(ActiveState="failed", NRestarts="0", StatusText="removed from the cluster")


def reconcile_removes_a_running_member(servers: Sequence[Server]) -> None:
    running, *kept = servers
    running.configure("RAFTKV_AUTO_REJOIN=false")
    running.shell("systemctl restart raftkv")
    raftctl = f"{RAFTCTL} --endpoints {kept[0].client_url}"
    listed = ",".join(f"{server.name}={server.peer_url}" for server in kept)
    kept[0].shell(f"{raftctl} member reconcile --allow-removal {listed}")
    running.wait_for(ActiveState="inactive", Result="success", StatusText="removed from the cluster")
    assert "permanently removed" in running.journal("--priority=warning")[-1]
    assert set(members(kept[0])) == {server.name for server in kept}


def test_a_cluster_under_systemd(tmp_path: Path) -> None:
    before = host_state()
    packages = download_packages(tmp_path / "packages")
    with private_network(tmp_path / "network") as network:
        # On a host with cgroup v1, only that hierarchy has the memory controller.
        five = [Server(network, f"n{number}", packages, unified=number != 3) for number in range(1, 6)]
        three = five[:3]
        form_the_cluster(three)
        root = five[0].folders / "users/root"
        tls = {"cacert": root / "ca.crt", "cert": root / "tls.crt", "key": root / "tls.key"}
        with writing(network, ",".join(server.client_url for server in five), **tls) as writer:
            for step, servers in (
                (the_sandbox_holds, three),
                (sighup_is_ignored, three),
                (a_killed_leader_is_restarted, three),
                (sighup_during_the_start_causes_a_restart, three),
                (a_rolling_restart_changes_the_settings, three),
                (a_member_with_a_new_disk_rejoins, three),
                (the_journal_has_priorities, three),
                (memory_max_is_noticed, three),
                (one_machine_of_three_boots, three),
                (renewed_certificates_need_no_restart, three),
                (grow_to_five, five),
                (a_member_that_was_removed_while_down_stays_down, five),
                (reconcile_removes_a_running_member, five[1:]),
            ):
                step(servers)
                report = writer.check()
                print(f"{step.__name__}: {report}", *set(report.errors), sep="\n    ", flush=True)
    assert host_state() == before


def test_the_runbook_returns_to_a_superseded_side(tmp_path: Path) -> None:
    packages = download_packages(tmp_path / "packages")
    with private_network(tmp_path / "network") as network:
        servers = forced, *old = [Server(network, f"n{number}", packages, unified=True) for number in (1, 2, 3)]
        form_the_cluster(servers)
        forced.shell("systemctl stop raftkv")
        old[0].shell(f"{RAFTCTL} --endpoints {old[0].client_url} put old-side ''")
        for server in old:
            server.shell("systemctl stop raftkv")
        forced.configure("RAFTKV_FORCE_NEW_CLUSTER=true")
        forced.shell(f"systemctl start raftkv; {RAFTCTL} --endpoints {forced.client_url} put forced-side ''")
        for server in old:
            server.shell("systemctl start --no-block raftkv")
            server.wait_for(StatusText=".*its history is superseded")

        forced.shell(block("users/root --endpoints", RUNBOOK))
        for line in block("systemctl stop raftkv", RUNBOOK).splitlines():
            for server in servers:
                if server.name in line.partition("#")[2].split():
                    server.shell(line)
        for server in servers:
            server.wait_serving()
            keys = server.shell(f"{RAFTCTL} --endpoints {server.client_url} get '' --prefix --keys-only")
            assert keys.split() == ["old-side"]
        assert "forced-side" in forced.shell("raftctl get --from other.db forced-side")
        forced.shell("raftctl snapshot salvage /var/lib/raftkv/discarded salvaged.db --assume-committed")
        assert "forced-side" in forced.shell("raftctl get --from salvaged.db forced-side")
