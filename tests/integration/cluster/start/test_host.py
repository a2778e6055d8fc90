"""What a member takes from its host without a flag, as etcd does."""

import json
import os
import resource
import socket
import sys
import tempfile
import urllib.request
from pathlib import Path

import pytest

from raftkv.supervision.program import RAFTKV, Program
from raftkv.system.sockets import allow_restart
from tests.support.builders.restoring import raftctl
from tests.support.programs.processes import CALL_SECONDS, Cluster, free_ports


def page(address: str, path: str) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://{address}{path}", timeout=CALL_SECONDS
    ) as response:
        return bytes(response.read())


def loopback_hosts() -> list[str]:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return ["127.0.0.1"]
    return ["127.0.0.1", "[::1]"]


def reserve_port_on_every_address() -> socket.socket:
    holder = socket.socket(socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET)
    if holder.family == socket.AF_INET6:
        holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    allow_restart(holder)
    holder.bind(("", 0))
    return holder


@pytest.fixture
def wildcard_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make later fixtures reserve ports on every address: one that is free on 127.0.0.1 may be in use elsewhere."""
    if sys.platform == "linux":
        for module in ("raftkv.system.sockets", "tests.support.programs.processes"):
            monkeypatch.setattr(f"{module}.reserve_port", reserve_port_on_every_address)


@pytest.mark.usefixtures("wildcard_ports")
@pytest.mark.parametrize("wildcard", ["0.0.0.0", "[::]", ""])
def test_a_wildcard_address_serves_ipv4_and_ipv6_on_every_port(new_one: Cluster, tmp_path: Path, wildcard: str) -> None:
    member, audit = new_one.members[0], tmp_path / "audit"
    client, peer = (member.flag(f"--listen-{kind}-urls").rpartition(":")[2] for kind in ("client", "peer"))
    [metrics] = free_ports(1)
    member.set_flag("--listen-client-urls", f"http://{wildcard}:{client}")
    member.set_flag("--listen-peer-urls", f"http://{wildcard}:{peer}")
    member.set_flag("--listen-metrics-urls", f"http://{wildcard}:{metrics}")
    member.set_flag("--audit-log", str(audit))
    new_one.start()
    for host in loopback_hosts():
        assert page(f"{host}:{client}", "/livez") == page(f"{host}:{metrics}", "/livez") == b"ok\n"
        socket.create_connection((host.strip("[]"), int(peer)), CALL_SECONDS).close()
    assert raftctl(f"--endpoints={wildcard}:{client}", "put", "key", "value").returncode == 0
    member.stop()
    assert json.loads(audit.read_text().splitlines()[0])["remote"].startswith("127.0.0.1:")


def test_the_soft_limit_on_open_files_is_raised_to_the_hard_one(new_one: Cluster) -> None:
    member = new_one.members[0]
    member.start(Program(["sh", "-c", 'ulimit -Sn 200 && exec "$@"', "sh", *RAFTKV.command]))
    member.wait_ready()
    limit = json.loads(page(member.endpoint, "/debug/vars"))["file_descriptor_limit"]
    assert limit == resource.getrlimit(resource.RLIMIT_NOFILE)[1]


@pytest.mark.parametrize("abstract", [False, True])
def test_systemd_is_notified_once_the_member_serves(new_one: Cluster, abstract: bool) -> None:
    member, name = new_one.members[0], f"raftkv-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, tempfile.TemporaryDirectory() as short:
        manager.bind(f"\0{name}" if abstract else f"{short}/notify")
        manager.settimeout(CALL_SECONDS)
        member.set_variable("NOTIFY_SOCKET", f"@{name}" if abstract else f"{short}/notify")
        member.start()
        while not manager.recv(4096).startswith(b"READY=1\n"):
            pass
    assert b"\netcd_server_has_leader 1\n" in page(member.endpoint, "/metrics")
