"""Members that return under their name with a new IP address while DNS is out of date, and copies that do the same.

Each process has its own network namespace and its own `/etc/hosts`. One line of that file is what a kubelet writes,
and the others stand for a DNS cache. Addresses that were given up drop all packets.

Guarantees: copied-members, safe-rollouts.
"""

import contextlib
import itertools
import shutil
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
from tests.support.programs.processes import Process, wait_log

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

    def create(self, name: str, *, data: Path | None = None) -> Process:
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
        }
        if self.authority:
            certificate, key = self.authority.issue(label, [host(name)])
            flags["--peer-cert-file"], flags["--peer-key-file"] = str(certificate), str(key)
            flags["--peer-trusted-ca-file"] = str(self.authority.file)
            pod.arguments.append("--peer-client-cert-auth")
        pod.arguments.append("--auto-rejoin")
        for flag, value in flags.items():
            pod.set_flag(flag, value)
        self.all.append(pod)
        self._own_lines[pod] = {name: address(pod)}
        self._write_hosts(pod)
        return pod

    def publish(self, name: str, pod: Process) -> None:
        """Let DNS give the address of a pod for a name."""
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
def running(directory: Path, *, tls: bool = False) -> Iterator[Pods]:
    try:
        network = Namespaces()
    except OSError as error:
        pytest.skip(str(error))
    with contextlib.closing(network):
        pods = Pods(directory, network, tls=tls)
        try:
            for name in NAMES:
                pods.current[name] = pods.create(name)
                pods.publish(name, pods.current[name])
            for pod in pods.current.values():
                pod.start()
            for pod in pods.current.values():
                pod.wait_ready()
            yield pods
        finally:
            for pod in pods.all:
                pod.kill()


def write(pod: Process) -> None:
    with pod.client() as client:
        until(partial(client.put, pod.name, "v"), f"{pod} accepts writes")


def check_connected(pods: Pods) -> None:
    """Check that every member reaches every other one, with messages and with calls."""
    members = list(pods.current.values())
    for pod in members:
        pod.wait_ready()
        write(pod)
    pairs = list(itertools.permutations(members, 2))
    until(lambda: all(one.connected(other.id) for one, other in pairs), "all members are connected")


def test_a_rollout_stops_at_the_first_replaced_member_until_dns_has_its_address(tmp_path: Path) -> None:
    with running(tmp_path, tls=True) as pods:
        others = [pods.current["m0"], pods.current["m1"]]
        pods.delete("m2")
        replaced = pods.start("m2")
        replaced.wait_started()
        until(lambda: all(replaced.connected(one.id) for one in others), f"{replaced} has called the others")
        deadline = time.monotonic() + 3 * ELECTION_SECONDS
        while time.monotonic() < deadline:
            assert not replaced.responds("/readyz")
            for pod in others:
                write(pod)

        pods.publish("m2", replaced)
        check_connected(pods)
        # The rollout can continue, because the replaced member is part of a quorum.
        pods.delete("m1")
        write(replaced)


def test_a_copy_with_the_name_of_a_member_that_is_cut_off_gets_nothing(tmp_path: Path) -> None:
    with running(tmp_path) as pods:
        original, voter, third = pods.current.values()
        called = f"connection with remote peer {original.id:x}"
        original.pause()
        pods.isolate(original)
        # Now the copy's vote would give the remaining voter a quorum.
        third.kill()
        copy = pods.create("m0", data=shutil.copytree(original.data, tmp_path / "copy"))
        calls = voter.log().count(called)
        copy.start()
        copy.wait_started()
        wait_log(voter, called, calls + 1)
        until(lambda: voter.status().leader_id == 0, "the voter has no leader")
        term = voter.status().raft_term
        time.sleep(3 * ELECTION_SECONDS)
        assert (voter.status().raft_term, voter.status().leader_id) == (term, 0)
        assert "connection with remote peer" not in copy.log()


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_three_rollouts_complete_although_dns_lags(tmp_path: Path) -> None:
    """Prints the time from each update of a name until its member is ready."""
    with running(tmp_path) as pods:
        # The lags differ, so that the updates fall at different points of an attempt to connect.
        for lag_seconds, name in enumerate(NAMES * 3, 1):
            pods.current[name].stop()
            pods.delete(name)
            pod = pods.start(name)
            pod.wait_started()
            time.sleep(lag_seconds)
            pods.publish(name, pod)
            published = time.monotonic()
            until(partial(pod.responds, "/readyz"), f"{pod} is ready", pause=0.05)
            print(f"{pod} is ready {time.monotonic() - published:.1f} s after the update of its name")
            check_connected(pods)
