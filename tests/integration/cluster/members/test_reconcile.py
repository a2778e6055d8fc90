"""`raftctl member reconcile` and --auto-rejoin resize a cluster of real processes, while a client writes.

Guarantees: safe-membership.
"""

import contextlib
import itertools
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import Client, ClientError, Member
from raftkv.system import failpoints
from raftkv.testing import until
from tests.support.certificates import Authority
from tests.support.membership import FAST
from tests.support.programs.processes import (
    CALL_SECONDS,
    STABLE_LEADER,
    START_SECONDS,
    Cluster,
    Process,
    cluster,
    wait_log,
)
from tests.support.programs.zygote import Result, raftctl
from tests.support.remedies import advised
from tests.support.users import CHEAP, PASSWORD

FLAGS = ("--auto-rejoin", *FAST)
WAITS = "waiting to be added: cluster"


def as_list(members: Sequence[Process]) -> str:
    return ",".join(f"{one.flag('--name')}={one.flag('--initial-advertise-peer-urls')}" for one in members)


def arguments(running: Cluster | Process, members: Sequence[Process], *flags: str) -> list[str]:
    limits = f"--timeout={START_SECONDS}s", f"--command-timeout={CALL_SECONDS}s"
    called = running.serving_members() if isinstance(running, Cluster) else [running]
    endpoints = ",".join(one.endpoint for one in called)
    return ["member", "reconcile", as_list(members), f"--endpoints={endpoints}", *limits, *flags]


def attempt(running: Cluster | Process, members: Sequence[Process], *flags: str) -> Result:
    return raftctl(*arguments(running, members, *flags))


def reconcile(running: Cluster, members: Sequence[Process], *flags: str) -> list[str]:
    """Run the command, and return its steps, such as "added m3"."""
    return steps(attempt(running, members, *flags))


def steps(result: Result) -> list[str]:
    assert result.status == 0, result.stderr
    *lines, last = result.stdout.decode().splitlines()
    assert last.startswith("the members of cluster")
    return [" ".join(line.split()[:2]) for line in lines]


def listed(running: Cluster, **login: Any) -> dict[str, Member]:
    def members() -> dict[str, Member]:
        with running.client(timeout=5.0, **login) as client:
            return {one.name: one for one in client.admin.members(linearizable=True)}

    return until(members, "the members are listed")


def voters(running: Cluster, **login: Any) -> list[str]:
    members = listed(running, **login)
    assert not any(one.is_learner for one in members.values())
    return sorted(members)


def resize(running: Cluster, members: Sequence[Process], allowed: Iterable[str], *flags: str, **login: Any) -> None:
    """Run the command, and check its result. An election on a busy machine may hide a step from its output."""
    assert set(reconcile(running, members, *flags)) <= set(allowed)
    assert voters(running, **login) == [one.name for one in members]


def joining(*names: str) -> list[str]:
    return [f"{step} {name}" for name in names for step in ("added", "promoted")]


def newcomers(running: Cluster, *names: str) -> list[Process]:
    members = [running.new_member(name) for name in names]
    for member in members:
        member.set_flag("--initial-cluster", as_list(running.members))
    return members


@contextlib.contextmanager
def writing(running: Cluster, final: Sequence[Process], **login: Any) -> Iterator[None]:
    """Write during the block. Afterwards, each of the `final` members must hold every acknowledged write."""
    acknowledged: set[str] = set()
    stop = threading.Event()

    def write(client: Client) -> None:
        for number in itertools.count():
            with contextlib.suppress(ClientError):
                client.put(f"key-{number}", "value")
                acknowledged.add(f"key-{number}")
            if stop.wait(0.05):
                return

    with running.client(timeout=5.0, **login) as client, ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write, client)
        try:
            until(lambda: acknowledged, "a write is acknowledged")
            yield
            count = len(acknowledged)
            until(lambda: len(acknowledged) > count, "another write is acknowledged")
        finally:
            stop.set()
        writer.result()
    for member in final:
        with member.client(**login) as client:
            found = until(lambda client=client: client.range(prefix="key-").items, f"{member} serves")  # type: ignore[misc]
        assert acknowledged <= {one.key for one in found}


def test_three_five_three_and_five_members_on_kept_directories(tmp_path: Path) -> None:
    """The logs are short, so that learners need snapshots."""
    with cluster(tmp_path, 3, *FLAGS, "--snapshot-count", "20", "--snapshot-catchup-entries", "5") as running:
        three = list(running.members)
        m3, m4 = newcomers(running, "m3", "m4")
        five = [*three, m3, m4]
        with writing(running, five):
            m4.set_flag("--initial-cluster-state", "new")
            for member in (m3, m4):
                member.start()
                wait_log(member, WAITS)
            for member in three:
                wait_log(member, "compacted the log")
            assert voters(running) == ["m0", "m1", "m2"]
            resize(running, five, joining("m3", "m4"))
            for member in (m3, m4):
                wait_log(member, "continues from a snapshot")
            assert reconcile(running, five) == []
            before = listed(running)

            # m3 is removed while it leads. m4 is down, and does not learn of its removal.
            running.wait_ready(m3)
            m4.kill()

            def leads() -> bool:
                with running.leader().client() as client:
                    client.admin.move_leader(before["m3"].id)
                return True

            until(leads, "m3 leads")
            waited = m3.log().count(WAITS)
            resize(running, three, ["removed m4", "removed m3"], "--remove-only")
            wait_log(m3, WAITS, waited + 1)
            assert m3.responds("/livez")
            assert not m3.responds("/readyz")
            m3.stop()

            for member in (m3, m4):
                waited = member.log().count(WAITS)
                member.start()
                wait_log(member, WAITS, waited + 1)
                assert not (member.data / "member/quarantine").exists()
            assert voters(running) == ["m0", "m1", "m2"]
            resize(running, five, joining("m3", "m4"))
        after = listed(running)
        assert [name for name in sorted(after) if after[name].id != before[name].id] == ["m3", "m4"]
        assert all(list(one.data.glob("member/quarantine/0001-lost/*.wal")) for one in (m3, m4))


@pytest.mark.soak
def test_a_waiting_member_is_added_as_its_log_advises(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS) as running, writing(running, running.members[:2]):
        *two, member = running.members
        resize(running, two, ["removed m2"], "--remove-only")
        wait_log(member, "Add one with `raftctl cluster add` or `member reconcile`")
        advised(member.endpoint, "starting", Remedy.FOLLOW_LOG)
        member.stop()
        former = shutil.copytree(member.data, tmp_path / "former")
        member.start()
        resize(running, running.members, joining("m2"))

        member.kill()
        shutil.rmtree(member.data)
        former.rename(member.data)
        member.start()
        lost = listed(running)["m2"].id
        wait_log(member, f"has member {lost:x} at {member.peer_url}, which has started before")
        assert "If its data is lost, remove it, and add it again" in member.log()
        resize(running, two, ["removed m2"], "--remove-only")
        resize(running, running.members, joining("m2"))
        running.wait_ready(member)


def test_a_run_continues_after_the_command_the_leader_and_the_new_member_were_killed(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS) as running:
        (new,) = newcomers(running, "m3")
        with writing(running, running.members):
            command = [sys.executable, "-m", "raftctl", *arguments(running, running.members)]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as run:
                assert run.stderr is not None
                assert any("waiting: m3 has not joined yet" in line for line in run.stderr)
                run.kill()
            new.set_variable(failpoints.VARIABLE, "rejoin-moved=exit")
            new.start()
            assert new.wait() == -signal.SIGKILL
            leader = running.leader()
            leader.kill()
            new.set_variable(failpoints.VARIABLE, "")
            new.start()
            resize(running, running.members, ["promoted m3"])
            leader.start()


def test_two_runs_at_once_beside_a_member_that_rejoins(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS) as running, ThreadPoolExecutor(2) as pool:
        three = list(running.members)
        five = [*three, *newcomers(running, "m3", "m4")]

        def twice(members: list[Process], wiped: Process) -> list[str]:
            former = listed(running)[wiped.name].id
            wiped.kill()
            shutil.rmtree(wiped.data)
            runs = [pool.submit(reconcile, running, members, "--allow-removal") for _ in range(2)]
            wiped.start()
            done = sorted(step for run in runs for step in run.result())
            until(lambda: (one := listed(running)[wiped.name]).id != former and not one.is_learner, "it has rejoined")
            assert voters(running) == [one.name for one in members]
            # A lost response hides a step, but none is made twice, and the rejoining member is at most promoted.
            assert len(done) == len(set(done))
            return [step for step in done if step != f"promoted {wiped.name}"]

        with writing(running, three):
            for member in five[3:]:
                member.start()
            assert set(twice(five, three[0])) <= {"added m3", "added m4", "promoted m3", "promoted m4"}
            assert set(twice(three, three[1])) <= {"removed m3", "removed m4"}


def test_of_two_runs_with_different_lists_one_stops(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FLAGS) as running, ThreadPoolExecutor(1) as pool:
        one = list(running.members)
        newcomers(running, "m1")
        growing = pool.submit(attempt, running, running.members)
        until(lambda: len(listed(running)) == 2, "a learner is added")
        assert reconcile(running, one, "--allow-removal") == ["removed member"]
        assert growing.result().status == 1
        assert "someone else has removed m1 meanwhile" in growing.result().stderr
        assert voters(running) == ["m0"]


def test_refusals_and_a_dry_run_change_nothing(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS, *STABLE_LEADER) as running:
        m0, m1, m2 = running.members
        (m3,) = newcomers(running, "m3")
        before = listed(running)

        def refused(members: list[Process], *flags: str) -> str:
            result = attempt(running, members, *flags)
            assert (result.status, result.stdout) == (1, b""), result.stderr
            return result.stderr

        assert "the list omits m2: list all members, or use --allow-removal" in refused([m0, m1, m3])
        assert "the list has none of the voters (m0, m1, m2)" in refused([m3], "--allow-removal")
        assert "m3 must be added before a voter is removed" in refused([m0, m1, m3], "--remove-only")
        assert reconcile(running, [m0, m1, m2, m3], "--remove-only") == []
        assert "is listed twice" in refused([m0, m0, m1, m2])
        planned = attempt(running, [m0, m1, m3], "--allow-removal", "--dry-run").stdout.decode().splitlines()
        assert [line.split()[1:3] for line in planned] == [["add", "m3"], ["promote", "m3"], ["remove", "m2"]]

        # The quorum of the two would need the paused member, which still looks healthy to Raft.
        leader = running.leader()
        paused = running.serving_members(leader)[0]
        paused.pause()
        obstacle = f"are healthy, but {paused.name} does not answer"
        assert obstacle in refused([leader, paused], "--allow-removal", "--timeout=1s")
        assert reconcile(running, [m0, m1, m2], "--allow-removal") == []
        paused.signal(signal.SIGCONT)
        assert listed(running) == before


def test_peer_tls_is_turned_on_and_a_member_is_added_with_tls_and_authentication(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    tls, (certificate, key) = authority.client_tls("nobody"), authority.issue("server")
    flags = [*FLAGS, *CHEAP, "--client-cert-auth", "--peer-client-cert-auth"]
    for side in ("--", "--peer-"):
        flags += [f"{side}cert-file={certificate}", f"{side}key-file={key}", f"{side}trusted-ca-file={authority.file}"]
    anonymous = [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}"]
    root, login = [*anonymous, f"--user=root:{PASSWORD}"], {"user": "root", "password": PASSWORD}
    with cluster(tmp_path, 3, *flags, tls=tls) as running, ThreadPoolExecutor(1) as pool:
        with running.client() as client:
            for name in ("root", "guest"):
                client.auth.add_user(name, PASSWORD)
            client.auth.grant_role("root", "root")
            client.auth.enable()
        three = list(running.members)
        (new,) = newcomers(running, "m3")
        assert "permission denied" in attempt(running, three, *anonymous, f"--user=guest:{PASSWORD}").stderr
        for member in running.members:
            for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster"):
                member.set_flag(flag, member.flag(flag).replace("http:", "https:"))

        def secured() -> list[str]:
            members = listed(running, **login)
            return [name for name in sorted(members) if members[name].peer_urls[0].startswith("https:")]

        with writing(running, running.members, **login):
            run = pool.submit(reconcile, running, three, *root)
            for done, member in enumerate(reversed(three)):
                assert len(secured()) == done
                member.stop()
                member.start()
                until(lambda member=member: member.name in secured(), f"{member} is moved")  # type: ignore[misc]
                member.wait_ready(**login)
            assert set(run.result()) <= {"moved m0", "moved m1", "moved m2"}
            new.start()
            resize(running, running.members, joining("m3"), *root, **login)
        assert secured() == voters(running, **login) == ["m0", "m1", "m2", "m3"]


def test_the_data_of_a_removed_member_does_not_replace_its_successor(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS) as running:
        *others, member = running.members
        resize(running, others, ["removed m2"], "--allow-removal")
        wait_log(member, WAITS)
        shutil.copytree(member.data, tmp_path / "removed")
        resize(running, running.members, joining("m2"))
        member.stop()
        before, waited = listed(running), member.log().count(WAITS)
        member.set_flag("--data-dir", str(tmp_path / "removed"))
        member.start()
        wait_log(member, WAITS, waited + 1)
        assert listed(running) == before


@pytest.mark.parametrize("state", ["new", pytest.param("existing", marks=pytest.mark.soak)])
def test_new_members_found_no_cluster_while_the_old_one_is_down(tmp_path: Path, state: str) -> None:
    """They are a majority of their --initial-cluster."""
    with cluster(tmp_path, 1, *FLAGS) as running:
        (old,) = running.members
        new = newcomers(running, "m1", "m2")
        with writing(running, running.members):
            old.stop()
            for member in new:
                member.set_flag("--initial-cluster-state", state)
                member.start()
            for member in new:
                wait_log(member, "waiting for other members" if state == "new" else "no member responds")
                assert not list(member.data.rglob("*.wal"))
            old.start()
            resize(running, running.members, joining("m1", "m2"))


def clone(running: Cluster, original: Process) -> Process:
    """Return a stopped process with new URLs, and with the name and a copy of the data of a stopped member."""
    copy = running.new_member(f"clone{len(running.members)}")
    shutil.copytree(original.data, copy.data, dirs_exist_ok=True)
    copy.set_flag("--name", original.name)
    copy.set_flag("--initial-cluster", as_list([copy]))
    return copy


def lead(member: Process, among: Sequence[Process]) -> None:
    """Make a member the leader. `Cluster.leader` could take a clone for its original."""
    target, endpoints = f"{member.member_id:x}", ",".join(one.endpoint for one in {member, *among})
    until(lambda: raftctl("move-leader", target, f"--endpoints={endpoints}").status == 0, f"{member} leads")


def waits(through: Process, members: Sequence[Process], cause: str) -> None:
    """Run the command until it names a cause. It must make no step."""

    def names_cause() -> bool:
        result = attempt(through, members, "--timeout=1ms")
        if result.stdout:
            pytest.fail(result.stdout.decode())
        return cause in result.stderr

    until(names_cause, f"the command waits with {cause!r}")


@pytest.mark.parametrize(
    ("size", "flags"), [(1, FAST), (2, FAST), (3, FLAGS), pytest.param(5, FLAGS, marks=pytest.mark.soak)]
)
def test_no_running_member_is_moved_to_its_clone(tmp_path: Path, size: int, flags: Sequence[str]) -> None:
    with cluster(tmp_path, size, *flags) as running:
        originals = list(running.members)
        kept, cloned = originals[: size // 2], originals[size // 2 :]
        running.kill()
        clones = [clone(running, one) for one in cloned]
        for member in originals:
            member.start()
        with writing(running, originals):
            pass
        for member in clones:
            member.start()
        for leader in (originals[0], originals[-1]):
            lead(leader, originals)
            waits(leader, [*kept, *clones], "a copy of its data")
        with originals[0].client() as client:
            until(lambda: client.put("still", "writable"), "the originals have a quorum")


def test_a_stopped_member_moves_with_its_current_data_but_not_with_older_data(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS, *STABLE_LEADER) as running:
        leader = running.leader()
        other, member = running.serving_members(leader)
        member.stop()
        old = clone(running, member)
        member.start()
        # The quorum now needs the member, so it acknowledges these writes.
        with other.paused(), writing(running, [member]):
            pass
        member.stop()
        old.start()
        waits(leader, [leader, other, old], "lacks entries that it has acknowledged")
        old.kill()

        current = clone(running, member)
        with writing(running, [leader, other, current]):
            current.start()
            lead(other, [leader])
            assert steps(attempt(leader, [leader, other, current])) == [f"moved {member.name}"]


def test_running_members_move_to_another_name_of_their_host(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *FAST) as running, writing(running, running.members):
        for member in running.members:
            member.set_flag("--initial-advertise-peer-urls", member.peer_url.replace("127.0.0.1", "localhost"))
        resize(running, running.members, ["moved m0", "moved m1"])
        assert all("localhost" in one.peer_urls[0] for one in listed(running).values())


def test_a_sole_voter_promotes_no_learner_that_cannot_reach_its_new_url(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FLAGS, *STABLE_LEADER) as running, running.client() as client:
        (voter,) = running.members
        (learner,) = newcomers(running, "m1")
        attempt(voter, [voter, learner], "--timeout=1ms")
        learner.start()
        until(lambda: "m1" in [one.name for one in client.admin.members()], "the learner has started")
        nowhere = running.new_member("nowhere")
        nowhere.set_flag("--name", voter.name)
        result = attempt(voter, [nowhere, learner], "--timeout=1s")
        assert [line.split()[0] for line in result.stdout.splitlines()] == [b"moved"]
        client.put("still", "writable")


@pytest.mark.parametrize("other", ["cluster", "history"])
def test_a_stranger_at_a_wanted_url_is_named(tmp_path: Path, other: str) -> None:
    with cluster(tmp_path, 1, *FAST) as running:
        (member,) = running.members
        member.stop()
        stranger = clone(running, member)
        stranger.set_flag("--initial-cluster-state", "new")
        if other == "cluster":
            shutil.rmtree(stranger.data)
        else:
            stranger.arguments += ["--force-new-cluster"]
        for one in (stranger, member):
            one.start()
            one.wait_ready()
        cause = f"{stranger.peer_url}: the process there belongs to another {other}"
        waits(member, [stranger], cause)
        stranger.set_flag("--name", "m1")
        assert attempt(member, [member, stranger], "--timeout=1ms").stdout.startswith(b"added m1")
        if other == "history":
            # The forced copy is now at a URL in the member list.
            wait_log(member, "this member's history is superseded")
        else:
            waits(member, [member, stranger], cause)
