"""Members, the fixtures, `raftkv cluster`, the lab and the simulation work with the calls that macOS has."""

import json
import os
import re
import signal
import sys
from pathlib import Path

import pytest

from raftkv.client import ClientError
from raftkv.testing import HostedMember, Program, until
from tests.packaging.platforms.site import emulating, fetch, read_until, run_on, started_on
from tests.support.builders.restoring import all_keys, changes
from tests.support.programs.processes import Cluster, consecutive_ports
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, raftctl, run
from tests.support.websocket import first_message

PROJECT = """
import pytest
from raftkv.client import ClientError
from raftkv.testing import until

def test_member(raftkv):
    client = raftkv.client(timeout=60)
    client.put("a", "1")
    assert client.get("a").value == b"1"

def test_faults(raftkv_cluster):
    cluster = raftkv_cluster
    for fault in (cluster.kill, cluster.pause, cluster.isolate):
        old = cluster.leader()
        with fault(old):
            with cluster.leader(other_than=old).client(timeout=60) as client:
                until(lambda: client.put("fault", fault.__name__), "the others accept a write")
            with old.client(timeout=0.5) as client, pytest.raises(ClientError):
                client.get("fault")
        cluster.wait_ready()
        with old.client(timeout=60) as client:
            assert until(lambda: client.get("fault"), "it has caught up").value == fault.__name__.encode()
"""


def on_macos(directory: Path, size: int, *flags: str) -> Cluster:
    variables = {"SYNCS": str(directory / "syncs"), "FAILING_SYNCS": str(directory / "failing")}
    return Cluster(directory, size, *flags, program=Program.python("raftkv", **emulating("darwin"), **variables))


def synced(directory: Path, record: str = "syncs") -> list[str]:
    """Return the paths that F_FULLFSYNC has made durable so far, relative to `directory`."""
    return [os.path.relpath(path, directory) for path in (directory / record).read_text().splitlines()]


def test_a_write_is_acknowledged_only_after_a_full_sync(tmp_path: Path) -> None:
    with on_macos(tmp_path, 1) as cluster:
        cluster.start()
        (member,) = cluster.members
        assert {".", "m0", "m0/member", "m0/member/wal"} <= set(synced(tmp_path))
        with cluster.client() as client:
            for number in range(3):
                before = len(synced(tmp_path))
                client.put("key", str(number))
                assert any(path.endswith(".wal") for path in synced(tmp_path)[before:])
        assert json.loads(fetch(f"{member.client_url}/debug/vars"))["file_descriptor_limit"] > 256
        assert member.responds("/metrics", BOUND_SECONDS)
        (tmp_path / "draft").write_text(".wal")
        (tmp_path / "draft").rename(tmp_path / "failing")
        with cluster.client(timeout=5) as client, pytest.raises(ClientError):
            client.put("key", "lost")
        assert member.wait() == 1
        (tmp_path / "failing").unlink()
        cluster.start()
        with cluster.client() as client:
            assert client.get("key").value in (b"2", b"lost")
        refused = run_on("darwin", "-m", "raftkv", *member.arguments)
        assert refused.status == 1
        assert "in use" in refused.stderr


def test_the_boot_id_is_known() -> None:
    found = run_on("darwin", "-c", "from raftkv.system.files import boot_id; print(boot_id().hex())")
    assert found.stdout.decode() == Path("/proc/sys/kernel/random/boot_id").read_text().replace("-", "")


def test_thread_pools_work() -> None:
    assert run_on("darwin", "-c", "import asyncio; asyncio.run(asyncio.to_thread(print, 'OK'))").stdout == b"OK\n"


def test_snapshots_and_defragmented_stores_are_fully_synced(tmp_path: Path) -> None:
    def on_files(*arguments: str) -> None:
        # raftctl has its own record, because the member may sync at any time.
        result = run_on("darwin", "-m", "raftctl", *arguments, SYNCS=str(tmp_path / "raftctl-syncs"))
        assert result.status == 0, result.stderr

    with on_macos(tmp_path, 1) as old:
        old.start()
        flags = ("--endpoints", old.endpoints, *LONG_TIMEOUTS)
        assert raftctl("put", "key", "value", *flags).status == raftctl("defrag", *flags).status == 0
        # A segment, the manifest that names it, and their directory before and after the rename.
        in_store = " ".join(os.path.basename(path) for path in synced(tmp_path) if path.startswith("m0/member/store"))
        assert re.search(r"\.seg \w+\.tmp store store", in_store)
        on_files("snapshot", "save", str(tmp_path / "saved.db"), *flags)
        file, directory = synced(tmp_path, "raftctl-syncs")[-2:]
        assert re.fullmatch(r"saved\.db\.\w+\.part", file)
        assert directory == "."
    # A member that joins a restored cluster receives a snapshot.
    with on_macos(tmp_path / "new", 1) as new:
        (first,) = new.members
        names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
        on_files("snapshot", "restore", str(tmp_path / "saved.db"), *(f"{name}={first.flag(name)}" for name in names))
        assert "new/m0/member" in synced(tmp_path, "raftctl-syncs")
        new.start()
        second = new.add_member()
        with second.client() as client:
            assert client.get("key").value == b"value"
        assert any(re.fullmatch(r"m1/member/store/.+\.seg", path) for path in synced(tmp_path / "new"))


def test_values_are_read_from_the_disk_without_knowing_what_is_cached(tmp_path: Path) -> None:
    code = "import os; from raftkv.system import files; print(files.read_cached(os.open(os.__file__, 0), 1, 0))"
    assert run_on("darwin", "-c", code).stdout == b"None\n"
    with on_macos(tmp_path, 1) as cluster:
        cluster.start()
        with cluster.client() as client:
            first = client.put("key", "old")
            client.put("key", "new")
        # A member flushes when it stops, and reads no values when it starts.
        cluster.members[0].stop()
        cluster.start()
        with cluster.client() as client:
            assert client.get("key").value == b"new"
            assert [item.value for item in all_keys(client, first)] == [b"old"]
            last = client.put("key", "newest")
            events = changes(client, first, last)
            assert [event.item.value for event in events] == [b"old", b"new", b"newest"]
            assert [event.previous and event.previous.value for event in events] == [None, b"old", b"new"]


@pytest.mark.soak
def test_both_fixtures_work(tmp_path: Path) -> None:
    (tmp_path / "test_project.py").write_text(PROJECT)
    result = run_on("darwin", "-m", "pytest", "-q", "-W", "error", "--rootdir", str(tmp_path), str(tmp_path))
    assert b"\n2 passed in" in result.stdout, result.stdout.decode()


def test_members_end_when_the_cluster_command_is_killed(tmp_path: Path) -> None:
    arguments = ("-m", "raftkv", "cluster", "--members", "1", "--data-dir", str(tmp_path))
    with consecutive_ports(2) as port, started_on("darwin", *arguments, "--port", str(port)) as command:
        url, pid = read_until(command, r"^  m0  (\S+)  PID (\d+)").groups()
        assert raftctl("put", "key", "value", "--endpoints", url, *LONG_TIMEOUTS).status == 0

    def ended() -> bool:
        try:
            return "State:\tZ" in Path(f"/proc/{pid}/status").read_text()
        except OSError:
            return True

    until(ended, "the member has ended")


@pytest.mark.soak
def test_the_lab_shows_an_election() -> None:
    def leaders() -> set[str]:
        events = first_message(f"{url}api/events")["events"]
        return {event["track"] for event in events if event.get("role") == "leader"}

    with started_on("darwin", "-m", "raftkv", "lab", "--no-browser") as lab:
        url = read_until(lab, r"^Open (\S+)")[1]
        until(leaders, "a leader is shown")
        fetch(f"{url}api/act", action="kill_leader")
        until(lambda: len(leaders()) > 1, "another leader is shown")
        lab.send_signal(signal.SIGINT)
        assert lab.wait(BOUND_SECONDS) == 0


def test_a_terminated_lock_waits_for_the_programs_of_its_script(raftkv: HostedMember, tmp_path: Path) -> None:
    worker = f"trap 'sleep 0.5 && touch {tmp_path}/cleaned; exit' TERM; sh -c 'echo ready; exec sleep 600' & wait"
    arguments = ("-m", "raftctl", "--endpoints", raftkv.endpoints, *LONG_TIMEOUTS, "lock", "job", "--")
    with started_on("darwin", *arguments, "sh", "-c", 'sh -c "$0"; echo done', worker) as holder:
        read_until(holder, "^ready")
        holder.terminate()
        assert holder.wait(BOUND_SECONDS) == -signal.SIGTERM
        assert (tmp_path / "cleaned").exists()


def test_the_console_works(raftkv: HostedMember) -> None:
    raftkv.client(timeout=BOUND_SECONDS).put("key", "value")
    arguments = ("-m", "raftctl", "--endpoints", raftkv.endpoints, *LONG_TIMEOUTS, "console", "--no-browser")
    with started_on("darwin", *arguments) as console:
        url = read_until(console, r"^Open (\S+)")[1]
        assert json.loads(fetch(f"{url}api/value", key="key"))["text"] == "value"
        console.send_signal(signal.SIGINT)
        assert console.wait(BOUND_SECONDS) == -signal.SIGINT


@pytest.mark.soak
def test_the_simulation_has_the_same_results_as_on_linux() -> None:
    arguments = ("-m", "raftkv", "sim", "--seeds", "2", "--jobs", "1", "--seconds", "3", "--faults", "all")
    emulated, real = run_on("darwin", *arguments), run([sys.executable, *arguments])
    assert emulated.status == 0, emulated.stderr
    assert json.loads(emulated.stdout)["digest"] == json.loads(real.stdout)["digest"]
