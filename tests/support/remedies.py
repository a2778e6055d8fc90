"""An operator who follows advice: it runs the printed commands, and checks that no acknowledged write is lost."""

import contextlib
import json
import re
import shlex
import shutil
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftctl.failure import INCOMPLETE
from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError
from raftkv.testing import MemberGroup, MemberProcess, Program, until
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster
from tests.support.programs.raftctl import Result
from tests.support.programs.zygote import raftctl

KEY, VALUE = "acknowledged", b"before the trouble"
_REFUSED_FOR_NOW = "etcdserver: unhealthy cluster|not enough started members|in sync with leader"


@pytest.fixture
def one(tmp_path: Path) -> Iterator[Cluster]:
    """A sole member that has the key of `write`."""
    with cluster(tmp_path, 1) as running:
        write(running)
        yield running


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    """Three members that have the key of `write`, and keep their leader."""
    with cluster(tmp_path, 3, *STABLE_LEADER) as running:
        write(running)
        yield running


def follower(running: Cluster) -> Process:
    """Return a running member that does not lead."""
    return running.serving_members(running.leader())[0]


def refusal(member: MemberProcess, program: Program | None = None) -> str:
    """Start a member that must exit with an error, and return its last line."""
    member.start(program)
    assert member.wait() == 1, member.log()
    return member.log().splitlines()[-1]


def attempt(running: MemberGroup, command: str) -> Result:
    """Run a printed command. Unless it names endpoints, it uses the members that run."""
    program, *arguments = shlex.split(command)
    assert program == "raftctl"
    endpoints = ",".join(member.endpoint for member in running.members if member.serving())
    given = {} if "--endpoints" in arguments or not endpoints else {"RAFTCTL_ENDPOINTS": endpoints}
    return raftctl(*arguments, stdin=b"", RAFTCTL_COMMAND_TIMEOUT="60s", **given)


def run(running: MemberGroup, command: str) -> str:
    """Run a printed command, which must succeed, and return its output.

    Changes of the members are refused for a moment after others, and while a learner catches up. They are repeated.
    """

    def succeeded() -> Result | None:
        done = attempt(running, command)
        if done.status and re.search(_REFUSED_FOR_NOW, done.stderr):
            return None
        assert done.status == 0, f"{command}: {done.stderr}"
        return done

    return until(succeeded, f"`{command}` is accepted", pause=0.2).stdout.decode()


def save_unconfirmed(running: MemberGroup, command: str) -> None:
    """Run a printed `raftctl snapshot save` at a member that has no quorum, or is superseded."""
    done = attempt(running, command)
    assert (done.status, "may lack acknowledged writes" in done.stderr) == (INCOMPLETE, True), done.stderr


def quoted(line: str, start: str) -> str:
    """Return the command in backticks that begins with `start`."""
    found = re.search(f"`({re.escape(start)}[^`]*)`", line)
    assert found, line
    return found[1]


def add_and_start(running: MemberGroup, member: MemberProcess, command: str = "") -> None:
    """Run `raftctl member add`, and start the member without its data, with the printed settings."""
    printed = run(running, command or f"raftctl member add {member.name} --peer-urls {member.peer_url}")
    shutil.rmtree(member.data / "member", ignore_errors=True)
    settings = dict(re.findall(r'ETCD_(\w+)="(.*)"', printed))
    member.set_flag("--initial-cluster", settings["INITIAL_CLUSTER"])
    member.join(int(printed.split()[1], 16))
    if "as learner" in printed:
        member.wait_started()
        run(running, f"raftctl member promote {member.id:x}")
    running.wait_ready(member)


def restore_all(running: MemberGroup, file: Path) -> None:
    """Stop all members, restore them from one file with a new token, and start them."""
    initial_members = ",".join(f"{member.name}={member.peer_url}" for member in running.members)
    for member in running.members:
        member.kill()
        shutil.rmtree(member.data, ignore_errors=True)
    for member in running.members:
        flags = f"--name {member.name} --data-dir {member.data} --initial-advertise-peer-urls {member.peer_url}"
        run(
            running,
            f"raftctl snapshot restore {file} {flags} --initial-cluster {initial_members} --initial-cluster-token new",
        )
    running.start()


def write(running: MemberGroup) -> None:
    """Write the key that `check_healthy` expects, and wait until every member has applied it."""
    with running.leader().client(timeout=60) as client:
        client.put(KEY, VALUE)
    running.wait_ready()


def check_healthy(running: MemberGroup, members: Iterable[MemberProcess] = ()) -> None:
    """Check that these members, or all, have the key and accept a write."""
    for member in members or running.members:
        running.wait_ready(member)
        with member.client(timeout=60) as client:
            assert client.get(KEY).value == VALUE  # type: ignore[union-attr]
            until(lambda: client.put("after", "the remedy"), f"{member} accepts a write")


@contextlib.contextmanager
def writing(client: Client, value: bytes = b"x") -> Iterator[None]:
    """Keep writing in a thread, because the doctor can only judge a disk that is in use."""
    stop = threading.Event()

    def write() -> None:
        while not stop.wait(0.02):
            with contextlib.suppress(ClientError):
                client.put("load", value)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def doctor(endpoints: str, *flags: str) -> dict[str, Any]:
    """Return the report of `raftctl doctor`."""
    done = raftctl("doctor", "--endpoints", endpoints, "-w", "json", "--observe", "2s", *flags)
    assert done.stdout, done.stderr
    report: dict[str, Any] = json.loads(done.stdout)
    assert done.status == {"healthy": 0, "warning": 6, "critical": 7}[report["health"]]
    return report


def _findings(endpoints: str, code: str, flags: Iterable[str]) -> list[dict[str, Any]]:
    return [one for one in doctor(endpoints, "--observe=1s", *flags)["findings"] if one["code"] == code]


def finding(endpoints: str, code: str, *flags: str) -> dict[str, Any]:
    """Wait until the doctor reports a finding, and return it."""
    return until(lambda: _findings(endpoints, code, flags), f"the doctor reports {code}")[0]


def remedies_in(advice: str) -> list[Remedy]:
    """Return the remedies of which an advice consists. It must have no other words."""
    found = []
    for remedy in Remedy:
        pattern = re.sub(r"\\{\w+\\}", ".+?", re.escape(remedy.value))
        advice, count = re.subn(f"{pattern}(?= |$)", "", advice)
        found += [remedy] * count
    assert not advice.strip(), f"{advice.strip()!r} is not a Remedy, so no test is known to follow it"
    return found


def advised(endpoints: str, code: str, *remedies: Remedy, flags: Iterable[str] = ()) -> dict[str, Any]:
    """Wait until the doctor reports a finding with these remedies, and return it. The caller must follow them.

    tests/unit/admin/doctor/followed.py looks for the tests that call this.
    """

    def found() -> list[dict[str, Any]]:
        return [one for one in _findings(endpoints, code, flags) if {*remedies} <= {*remedies_in(one["advice"])}]

    return until(found, f"the doctor reports {code} with {[remedy.name for remedy in remedies]}")[0]


def wait_gone(endpoints: str, code: str, *flags: str) -> None:
    """Wait until the doctor no longer reports a finding."""
    until(lambda: not _findings(endpoints, code, flags), f"the doctor no longer reports {code}")
