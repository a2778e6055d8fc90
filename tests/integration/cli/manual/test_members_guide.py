"""An operator replaces a dead member in bash, in both ways of docs/cluster.md."""

import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.guides import Shell, commands
from tests.support.programs import stand_in
from tests.support.programs.raftctl import environment

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    path = stand_in.search_path(os.path.dirname(sys.executable), os.defpath)
    with contextlib.closing(Shell(tmp_path, environment(PATH=path, RAFTCTL_COMMAND_TIMEOUT="60s"))) as opened:
        yield opened
        opened.run("! grep Traceback *.log")


def voters(shell: Shell) -> list[str]:
    rows = [line.split(", ") for line in shell.run("raftctl member list").splitlines()]
    return sorted(row[2] for row in rows if row[-1] == "false")


def test_a_member_of_a_secure_cluster_is_replaced(shell: Shell) -> None:
    start = "cp -R raftkv-cluster/members/* .; for n in {}; do raftkv --config-file $n/raftkv.yaml 2> $n.log & done"
    root = "raftctl --credentials raftkv-cluster/users/root"
    shell.run("raftctl cluster init n1=127.0.0.1:23700,n2=127.0.0.1:23702,n3=127.0.0.1:23704 --data-dir $PWD/data")
    shell.run(start.format("n1 n2 n3"))
    shell.run(f"until {root} endpoint health; do sleep 1; done; {root} put key value && kill -9 $!; wait $! || true")
    shell.run(f"until {root} get key; do sleep 1; done")

    blocks = commands("cluster.md", "Change the members")[:2]
    prepare, add = (block.strip().replace("10.0.0.4", "127.0.0.1:23706").replace("\n", " && ") for block, _ in blocks)
    shell.run(prepare)
    shell.run(start.format("n4"))
    shell.run(add)

    assert voters(shell) == ["n1", "n2", "n4"]
    assert shell.run("raftctl --endpoints 127.0.0.1:23706 get key --print-value-only") == "value"
    assert shell.run("raftctl cluster sync").count("has the certificates, CAs and revocations of its folder") == 3


def test_a_member_is_replaced_by_hand_and_the_cluster_shrinks(shell: Shell) -> None:
    shell.run("raftkv cluster --members 5 --port 23700 --restart-after 3600 -- --auto-rejoin > cluster.log &")
    shell.run("until grep -s 'cluster is ready' cluster.log; do sleep 1; done")
    shell.run("export RAFTCTL_ENDPOINTS=127.0.0.1:23700,127.0.0.1:23702,127.0.0.1:23704")
    shell.run("kill -9 $(awk '/^  m3 / { print $NF }' cluster.log)")

    # A member that has only just connected does not count towards the quorum.
    assert "removed from cluster" in shell.run("until raftctl member remove m3; do sleep 1; done")
    shell.run("until raftctl member add m5 --learner --peer-urls http://127.0.0.1:23711 &> added; do sleep 1; done")
    shell.run("""(set -a; eval "$(grep ^[A-Z_]*= added)"; exec raftkv --data-dir m5 --auto-rejoin \
        --listen-client-urls http://127.0.0.1:23710 --advertise-client-urls http://127.0.0.1:23710 \
        --listen-peer-urls http://127.0.0.1:23711) 2> m5.log &""")
    assert "promoted in cluster" in shell.run("until raftctl member promote m5; do sleep 1; done")
    assert voters(shell) == ["m0", "m1", "m2", "m4", "m5"]

    three = "m0=http://127.0.0.1:23701,m1=http://127.0.0.1:23703,m2=http://127.0.0.1:23705"
    shrink = f"raftctl member reconcile {three} --allow-removal"
    assert shell.run(f"{shrink} --dry-run | grep '^would remove' | cut -d' ' -f3 | sort").split() == ["m4", "m5"]
    assert len(voters(shell)) == 5
    shell.run(shrink)
    assert voters(shell) == ["m0", "m1", "m2"]
    shell.run("kill $(jobs -p); wait")
    assert shell.run("jobs -r") == ""
