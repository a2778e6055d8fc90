"""raftctl lease prints the same as etcdctl lease for the same leases."""

import json
import re
import select
import signal
import subprocess
from collections.abc import Iterator

import pytest

from raftkv.client import Client
from tests.support.programs import stand_in
from tests.support.programs.etcd_programs import required
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import BOUND_SECONDS, environment, etcdctl
from tests.support.programs.servers import serve

LEASE = 0x7B00000000001234
FORMS = ("simple", "json", "fields", "protobuf")


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("lease")) as live:
        yield live


@pytest.fixture
def lease(endpoint: str) -> Iterator[str]:
    """A lease with a key, and no other leases."""
    with Client(endpoint) as client:
        client.lease(1000, lease_id=LEASE)
        client.put(b'k "1"', "v", lease=LEASE)
        yield f"{LEASE:x}"
        if client.lease_info(LEASE) is not None:
            client.revoke_lease(LEASE)


def without_remaining_time(text: bytes) -> bytes:
    """Replace the remaining time, which changes between two calls."""
    return re.sub(rb'(remaining\(|"ttl":|"TTL" : )99\d', rb"\\1T", text)


@required
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("line", ["timetolive {}", "timetolive --keys {}", "list", "keep-alive --once {}"])
def test_output_matches_etcdctl(line: str, form: str, lease: str, endpoint: str) -> None:
    arguments = ["--endpoints", endpoint, "lease", *line.format(lease).split(), "-w", form]
    theirs, ours = etcdctl(*arguments), raftctl(*arguments)
    assert ours.status == theirs.status == 0
    assert without_remaining_time(ours.stdout) == without_remaining_time(theirs.stdout)


@required
@pytest.mark.parametrize("form", ["simple", "json", "fields"])
def test_revoke_prints_the_same_as_etcdctl(form: str, endpoint: str) -> None:
    results = []
    with Client(endpoint) as client:
        for tool in (etcdctl, raftctl):
            client.lease(1000, lease_id=LEASE)
            results.append(tool("--endpoints", endpoint, "lease", "revoke", f"{LEASE:x}", "-w", form))
            assert client.lease_info(LEASE) is None
    assert results[0].stdout == results[1].stdout
    assert results[0].status == results[1].status == 0


def test_keep_alive_renews_a_lease_until_it_is_revoked(endpoint: str) -> None:
    with Client(endpoint) as client:
        client.lease(6, lease_id=LEASE)
        command = [stand_in.raftctl(), "--endpoints", endpoint, "lease", "keep-alive", f"{LEASE:x}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as running:
            try:
                assert running.stdout is not None
                # Before its first line the command has not renewed the lease yet, and its start may take long.
                while not select.select([running.stdout], [], [], 0.2)[0]:
                    client.renew_lease(LEASE)
                for _ in range(4):
                    assert running.stdout.readline() == b"lease %016x keepalived with TTL(6)\n" % LEASE
                client.revoke_lease(LEASE)
                assert running.stdout.readline() == b"lease %016x expired or revoked.\n" % LEASE
                assert running.wait(BOUND_SECONDS) == 0
            finally:
                running.kill()


def test_keep_alive_stops_immediately_when_interrupted(endpoint: str) -> None:
    with Client(endpoint) as client:
        client.lease(60, lease_id=LEASE)
        command = [stand_in.raftctl(), "--endpoints", endpoint, "lease", "keep-alive", f"{LEASE:x}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment()) as running:
            try:
                assert running.stdout is not None
                assert b"keepalived" in running.stdout.readline()
                running.send_signal(signal.SIGINT)
                assert running.wait(BOUND_SECONDS) == -signal.SIGINT
            finally:
                running.kill()
        assert client.lease_info(LEASE).remaining > 0
        client.revoke_lease(LEASE)


def test_put_attaches_a_key_to_a_lease(lease: str, endpoint: str) -> None:
    assert raftctl("--endpoints", endpoint, "put", "--lease", lease, "more", "1").stdout == b"OK\n"
    shown = raftctl("--endpoints", endpoint, "lease", "timetolive", lease, "--keys", "-w", "json")
    assert len(json.loads(shown.stdout)["keys"]) == 2
    assert raftctl("--endpoints", endpoint, "get", "more", "-w", "fields").stdout.endswith(
        b'"Lease" : %d\n"More" : false\n"Count" : 1\n' % LEASE
    )
