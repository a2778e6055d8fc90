"""raftctl on three members, with the results of etcdctl for comparison."""

import json
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator

import pytest

from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster
from tests.support.programs.raftctl import Result
from tests.support.programs.raftctl import run as run_program
from tests.support.programs.zygote import raftctl

type Program = Callable[..., Result]


def etcdctl(*arguments: str) -> Result:
    """Run the etcdctl that the system has."""
    return run_program(["etcdctl", *arguments], ETCDCTL_API="3")


PROGRAMS = [
    raftctl,
    pytest.param(etcdctl, marks=pytest.mark.skipif(not shutil.which("etcdctl"), reason="etcdctl is not installed")),
]


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("cluster"), 3, *STABLE_LEADER) as running:
        with running.client() as client:
            for number in range(20):
                client.put(f"key{number % 10}", bytes(5_000))
        for member in running.members:
            running.wait_ready(member)
        yield running


def run(program: Program, *arguments: str) -> subprocess.CompletedProcess[str]:
    # A long timeout for a busy machine.
    arguments = ("--command-timeout", "60s", *arguments)
    done = program(*arguments)
    return subprocess.CompletedProcess(arguments, done.status, done.stdout.decode(), done.stderr)


def run_on_all(program: Program, three: Cluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command with --cluster, which gets the list of members from the first one."""
    return run(program, "--endpoints", three.members[0].endpoint, *arguments, "--cluster")


def defragmented(output: str) -> list[str]:
    """Return the endpoints in the output of defrag. etcdctl prints the duration since 3.5."""
    return sorted(
        re.findall(r"^Finished defragmenting etcd member\[http://(\S+)\](?:\. took \S+)?$", output, re.MULTILINE)
    )


def ids(running: Cluster) -> dict[int, Process]:
    found = {}
    for member in running.members:
        with member.client() as client:
            found[client.admin.status().member_id] = member
    return found


@pytest.mark.parametrize("program", PROGRAMS)
def test_status_with_cluster_shows_all_members(three: Cluster, program: Program) -> None:
    done = run_on_all(program, three, "endpoint", "status", "-w", "json")
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    members = ids(three)
    assert {one["Status"]["header"]["member_id"] for one in found} == members.keys()
    for one in found:
        assert one["Endpoint"] == f"http://{members[one['Status']['header']['member_id']].endpoint}"
        assert one["Status"]["leader"] in members
        assert one["Status"]["dbSize"] > 0


@pytest.mark.parametrize("program", PROGRAMS)
def test_all_members_are_healthy(three: Cluster, program: Program) -> None:
    done = run_on_all(program, three, "endpoint", "health")
    assert done.returncode == 0, done.stderr
    # etcdctl 3.4 prints this to stderr.
    lines = sorted(re.sub(r"took = .*", "took", line) for line in (done.stdout + done.stderr).splitlines())
    expected = [
        f"http://{member.endpoint} is healthy: successfully committed proposal: took" for member in three.members
    ]
    assert lines == sorted(expected)


@pytest.mark.parametrize("program", PROGRAMS)
def test_all_members_have_the_same_hash(three: Cluster, program: Program) -> None:
    done = run_on_all(program, three, "endpoint", "hashkv", "-w", "json")
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert len(found) == 3
    assert len({one["HashKV"]["hash"] for one in found}) == 1
    lines = run(program, "--endpoints", three.endpoints, "endpoint", "hashkv").stdout.splitlines()
    # Since 3.7, the revision follows.
    assert [", ".join(line.split(", ")[:2]) for line in lines] == [
        f"{member.endpoint}, {found[0]['HashKV']['hash']}" for member in three.members
    ]


@pytest.mark.parametrize("program", PROGRAMS)
def test_move_leader_transfers_leadership(three: Cluster, program: Program) -> None:
    leader = three.leader()
    members = ids(three)
    source = next(number for number, member in members.items() if member is leader)
    target = next(number for number in members if number != source)
    done = run(program, "--endpoints", three.endpoints, "move-leader", f"{target:x}")
    assert (done.returncode, done.stdout) == (0, f"Leadership transferred from {source:x} to {target:x}\n"), done.stderr
    assert three.leader() is members[target]
    # The leader is not among these endpoints.
    done = run(program, "--endpoints", leader.endpoint, "move-leader", f"{source:x}")
    assert (done.returncode, done.stdout) == (128, "")
    if program is raftctl:
        assert done.stderr == f"Error: the leader is not among --endpoints {leader.endpoint}: add it\n"


@pytest.mark.parametrize("program", PROGRAMS)
def test_compaction_and_defrag_free_space_on_all_members(three: Cluster, program: Program) -> None:
    with three.client() as client:
        revision = client.put("key0", bytes(5_000))
    done = run(program, "--endpoints", three.endpoints, "compaction", "--physical", str(revision))
    assert (done.returncode, done.stdout) == (0, f"compacted revision {revision}\n"), done.stderr
    done = run_on_all(program, three, "defrag")
    assert done.returncode == 0, done.stderr
    assert defragmented(done.stdout) == sorted(member.endpoint for member in three.members)
    if program is raftctl:
        freed = re.findall(r"^http://(\S+): (.+) before, (.+) now$", done.stderr, re.MULTILINE)
        assert {endpoint for endpoint, _, _ in freed} == {member.endpoint for member in three.members}


def test_an_unreachable_member_is_reported_and_the_others_are_processed(three: Cluster) -> None:
    lost = next(member for member in three.members if member is not three.leader())
    others = [member for member in three.members if member is not lost]
    lost.kill()
    try:
        first = ["--endpoints", others[0].endpoint, "--command-timeout", "5s"]
        done = run(raftctl, *first, "defrag", "--cluster")
        assert done.returncode == 1
        assert defragmented(done.stdout) == sorted(member.endpoint for member in others)
        assert f"could not defragment http://{lost.endpoint}: " in done.stderr
        done = run(raftctl, *first, "endpoint", "status", "--cluster", "-w", "json")
        assert done.returncode == 1
        assert len(json.loads(done.stdout)) == 2
        assert f"could not get the status of http://{lost.endpoint}: " in done.stderr
        done = run(raftctl, *first, "endpoint", "health", "--cluster")
        assert done.returncode == 1
        assert f"http://{lost.endpoint} is unhealthy" in done.stdout + done.stderr
    finally:
        lost.start()
        three.wait_ready(lost)
