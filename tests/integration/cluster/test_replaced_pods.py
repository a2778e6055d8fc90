"""Members that return under their name with a new IP address while DNS is out of date, and copies that do the same.

Each process has its own network namespace and its own `/etc/hosts`. One line of that file is what a kubelet writes,
and the others stand for a DNS cache. Addresses that were given up drop all packets.
"""

import contextlib
import itertools
import shutil
import statistics
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from raftkv.testing import until
from raftkv.testing.addresses import Address
from raftkv.testing.links import MEMBERS
from raftkv.testing.namespaces import Namespaces
from tests.support.certificates import Authority
from tests.support.processes import Process, wait_log

NAMES = ("m0", "m1", "m2")
ELECTION_SECONDS = 1.0
WITH_HOSTS = ("sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')


def host(name: str) -> str:
    return f"{name}.peers.test"


def address(pod: Process) -> str:
    return pod.endpoint.partition(":")[0]


class Pods:
    """Three members, and what their DNS says."""

    def __init__(self, directory: Path, network: Namespaces, *, tls: bool) -> None:
        self.network = network
        self.directory = directory
        self.all: list[Process] = []
        self.current: dict[str, Process] = {}
        self._dns: dict[str, str] = {}
        self._own_lines: dict[Process, dict[str, str]] = {}
        self._scheme = "https" if tls else "http"
        self.authority = Authority(directory / "certificates") if tls else None

    def create(self, name: str, *, claims: bool = True, data: Path | None = None) -> Process:
        """Return a process at a new address, whose own machine gives it the member's host name."""
        label = f"{name}-{len(self.all)}"

        def create(where: Address) -> Process:
            prefix = (*where.prefix, *WITH_HOSTS, str(self.directory / f"{label}.hosts"))
            return Process(label, self.directory, replace(where, prefix=prefix))

        pod = self.network.attach(label, create)
        assert isinstance(pod, Process)
        urls = {one: f"{self._scheme}://{host(one)}:2380" for one in NAMES}
        flags = {
            "--name": name,
            "--data-dir": str(data or self.directory / name),
            "--listen-peer-urls": f"{self._scheme}://0.0.0.0:2380",
            "--initial-advertise-peer-urls": urls[name],
            "--initial-cluster": ",".join(map("=".join, urls.items())),
            "--snapshot-count": "10",
            "--snapshot-catchup-entries": "1",
        }
        if self.authority:
            certificate, key = self.authority.issue(label, [host(name)])
            flags["--peer-cert-file"], flags["--peer-key-file"] = str(certificate), str(key)
            flags["--peer-trusted-ca-file"] = str(self.authority.file)
            pod.arguments.append("--peer-client-cert-auth")
        pod.arguments.append("--auto-rejoin")
        if claims:
            pod.arguments.append("--peer-address-claims")
        for flag, value in flags.items():
            pod.set_flag(flag, value)
        self.all.append(pod)
        self._own_lines[pod] = {name: address(pod)}
        self._write_hosts(pod)
        return pod

    def publish(self, name: str, pod: Process | None) -> None:
        """Let DNS give the address of a pod for a name, or no address."""
        self._dns.pop(name, None)
        if pod is not None:
            self._dns[name] = address(pod)
        for one in self.all:
            self._write_hosts(one)

    def _write_hosts(self, pod: Process) -> None:
        lines = "".join(f"{ip} {host(name)}\n" for name, ip in (self._dns | self._own_lines[pod]).items())
        # Overwrite the file in place, because it is mounted. The padding keeps it from ever being empty.
        path = self.directory / f"{pod.name}.hosts"
        path.touch()
        with path.open("r+") as file:
            file.write(lines.ljust(1000, "\n"))

    def isolate(self, pod: Process) -> None:
        self.network.cut([(pod.name, MEMBERS), (MEMBERS, pod.name)])

    def delete(self, name: str) -> None:
        """Make a member vanish. The others' connections to it stay open."""
        self.isolate(self.current[name])
        self.current.pop(name).kill()

    def start(self, name: str) -> Process:
        pod = self.current[name] = self.create(name)
        pod.start()
        return pod


@contextlib.contextmanager
def running(directory: Path, *, tls: bool = False, claims: bool = True) -> Iterator[Pods]:
    try:
        network = Namespaces()
    except OSError as error:
        pytest.skip(str(error))
    with contextlib.closing(network):
        pods = Pods(directory, network, tls=tls)
        try:
            for name in NAMES:
                pods.current[name] = pods.create(name, claims=claims)
                pods.publish(name, pods.current[name])
            for pod in pods.current.values():
                pod.start()
            for pod in pods.current.values():
                pod.wait_ready()
            yield pods
        finally:
            for pod in pods.all:
                pod.kill()


def write(pod: Process, keys: int = 1) -> None:
    with pod.client() as client:
        for number in range(keys):
            until(partial(client.put, f"{pod.name}/{number}", "v"), f"{pod} accepts writes")


def check_connected(pods: Pods) -> None:
    """Check that every member reaches every other one, with messages and with calls."""
    members = list(pods.current.values())
    for pod in members:
        pod.wait_ready()
        write(pod)
    pairs = list(itertools.permutations(members, 2))
    until(lambda: all(one.connected(other.id) for one, other in pairs), "all members are connected")


def test_replaced_members_serve_although_dns_is_out_of_date(tmp_path: Path) -> None:
    with running(tmp_path, tls=True) as pods:
        # The first one needs a snapshot, and DNS gives its old address.
        pods.delete("m0")
        write(pods.current["m1"], 30)
        for name in ("m1", "m2"):
            wait_log(pods.current[name], "compacted the log")
        first = pods.start("m0")
        check_connected(pods)
        assert "continues from a snapshot" in first.log()

        # As the leader, it must be found by the second one, for which DNS has no address. Only the third knows both.
        def leads() -> bool:
            for pod in pods.current.values():
                if pod is not first and pod.status().leader_id == pod.id:
                    with pod.client() as client:
                        client.admin.move_leader(first.id)
            return first.status().leader_id == first.id

        until(leads, f"{first} leads")
        pods.delete("m1")
        pods.publish("m1", None)
        second = pods.start("m1")
        check_connected(pods)
        with second.client() as client:
            # A follower forwards this to the leader in a unary call.
            assert client.lease_info(client.lease(600).id) is not None
        wait_log(second, "compared with")

        # The third one has also lost its volume.
        pods.publish("m0", first)
        former = pods.current["m2"].id
        pods.delete("m2")
        shutil.rmtree(tmp_path / "m2")
        third = pods.start("m2")
        check_connected(pods)
        assert third.id != former
        assert not any("cluster ID mismatch" in pod.log() for pod in pods.all)


def check_copy_is_ignored(pods: Pods, *, claims: bool) -> Process:
    """Start and return a copy of m0. Only m1 runs normally, so the copy's vote would give it a quorum."""
    original, voter = pods.current["m0"], pods.current["m1"]
    data = pods.directory / f"copy-{len(pods.all)}"
    shutil.copytree(original.data, data)
    copy = pods.create("m0", claims=claims, data=data)
    called = f"connection with remote peer {original.id:x}"
    calls = voter.log().count(called)
    copy.start()
    copy.wait_started()
    wait_log(voter, called, calls + 1)
    until(lambda: voter.status().leader_id == 0, "the voter has no leader")
    term = voter.status().raft_term
    time.sleep(3 * ELECTION_SECONDS)
    assert (voter.status().raft_term, voter.status().leader_id) == (term, 0)
    assert "connection with remote peer" not in copy.log()
    return copy


def test_by_default_a_copy_with_the_name_of_a_member_that_is_cut_off_gets_nothing(tmp_path: Path) -> None:
    with running(tmp_path, claims=False) as pods:
        original, _, third = pods.current.values()
        original.pause()
        pods.isolate(original)
        third.kill()
        # The copy's own flag must make no difference.
        check_copy_is_ignored(pods, claims=True)


def test_with_claims_a_copy_needs_the_flag_and_a_silent_address(tmp_path: Path) -> None:
    with running(tmp_path) as pods:
        original, voter, third = pods.current.values()
        original.pause()
        third.kill()
        namesake = check_copy_is_ignored(pods, claims=True)
        assert f"the claimed address {address(namesake)} is not used" in voter.log()

        pods.isolate(original)
        check_copy_is_ignored(pods, claims=False)
        # A refused claim stays refused.
        assert "connection with remote peer" not in namesake.log()


@pytest.mark.soak
def test_a_replaced_member_is_ready_within_a_second_of_listening(tmp_path: Path) -> None:
    seconds = []
    with running(tmp_path) as pods:
        for name in NAMES * 3:
            pods.current[name].stop()
            pods.delete(name)
            pod = pods.start(name)
            began = time.monotonic()
            pod.wait_listening()
            listening = time.monotonic()
            until(partial(pod.responds, "/readyz"), f"{pod} is ready", pause=0.01)
            seconds.append(time.monotonic() - listening)
            print(f"{pod}: listens after {listening - began:.2f} s, and is ready {seconds[-1]:.2f} s later")
            check_connected(pods)
            pods.publish(name, pod)
    assert statistics.median(seconds) < 1.0
