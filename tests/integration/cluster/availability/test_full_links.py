"""Real members whose kernels send slowly. One value keeps the links full for longer than a ping may take."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from raftkv.testing import Cluster
from raftkv.testing.process import MemberProcess
from raftkv.testing.waiting import until

VALUE = os.urandom(1_200_000)
TRANSFER_SECONDS = 10
ELECTION_MS = 4500
"""Long enough for a busy machine, but twice as much is less than `TRANSFER_SECONDS`. Requests time out after 14 s."""


@contextlib.contextmanager
def started(directory: Path, size: int, *flags: str, tls: bool = False) -> Iterator[Cluster]:
    flags = (*flags, f"--election-timeout={ELECTION_MS}", f"--peer-auto-tls={str(tls).lower()}")
    try:
        cluster = Cluster(size, flags=flags, network="namespaces", directory=directory, peer_tls=tls, start=False)
    except OSError as error:
        pytest.skip(str(error))
    with cluster:
        cluster.start()
        yield cluster


def limit(member: MemberProcess, copies: int) -> None:
    """Let a member send this many copies of `VALUE` in `TRANSFER_SECONDS`."""
    rate = copies * len(VALUE) // TRANSFER_SECONDS
    command = f"tc qdisc add dev eth0 root tbf rate {rate}bps burst 16k latency 200ms"
    subprocess.run([*member._address.prefix, *command.split()], check=True, timeout=60)


@pytest.mark.parametrize(
    ("size", "tls", "forwarded"),
    [
        pytest.param(3, False, False, marks=pytest.mark.soak),
        (3, True, True),
        pytest.param(5, True, False, marks=pytest.mark.soak),
    ],
)
def test_an_import_costs_no_election_session_or_put(tmp_path: Path, size: int, tls: bool, forwarded: bool) -> None:
    with started(tmp_path, size, tls=tls) as cluster, ThreadPoolExecutor(1) as pool:
        leader, follower = cluster.leader(), cluster.followers()[0]
        writer, term = follower if forwarded else leader, leader.status().raft_term
        with writer.client() as importer, follower.client() as client, leader.client() as reader:
            lease = client.lease(8)
            limit(writer, 1 if forwarded else size - 1)
            put = pool.submit(importer.put, "import", VALUE, timeout=60)
            while not wait([put], timeout=0.2).done:
                lease.renew(timeout=TRANSFER_SECONDS / 2)
                reader.get("other", timeout=TRANSFER_SECONDS / 2)
            put.result()
        assert {member.status().raft_term for member in cluster.members} == {term}
        assert "nothing received" not in writer.log()


def test_a_slow_snapshot_is_not_interrupted(tmp_path: Path) -> None:
    with started(tmp_path, 1, "--snapshot-count=5", "--snapshot-catchup-entries=1") as cluster:
        leader = cluster.leader()
        with leader.client() as client:
            client.put("import", VALUE)
            for number in range(20):
                client.put("other", str(number))
        until(lambda: "compacted the log" in leader.log(), "a new member needs a snapshot")
        limit(leader, 1)
        learner = cluster.add_member(learner=True)
        until(lambda: "continues from a snapshot" in learner.log(), "the snapshot is installed")
        assert "nothing received" not in leader.log()
