"""raftctl lock and elect: the output matches etcdctl, the exit status is that of the command, and no keys are left
behind."""

import re
import signal
from collections.abc import Iterator

import pytest

from raftkv.client import Client
from tests.integration.cli.locking import ETCDCTL, running, wait_queued
from tests.support.programs import stand_in
from tests.support.programs.etcd_programs import required
from tests.support.programs.raftctl import BOUND_SECONDS, LONG_TIMEOUTS, Result
from tests.support.programs.servers import serve
from tests.support.programs.zygote import raftctl


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("lock")) as live:
        yield live


@pytest.fixture(scope="module")
def client(endpoint: str) -> Iterator[Client]:
    with Client(endpoint) as made:
        yield made


def leases(client: Client) -> set[int]:
    return set(client.lease_ids())


def normalized(text: bytes) -> bytes:
    """Replace IDs and revisions, which differ between holders. Remove counts, which etcdctl prints only in some
    responses."""
    text = re.sub(rb',"count":1|"Count" : \d+\n', b"", text)
    text = re.sub(rb'"(key|lease|create_revision|mod_revision|revision)":("[^"]*"|\d+)', rb'"\1":X', text)
    text = re.sub(rb'"(Key|Lease|CreateRevision|ModRevision|Revision)" : ("[^"]*"|\d+)', rb'"\1" : X', text)
    return re.sub(rb"[0-9a-f]{10,16}", b"ID", text)


@required
@pytest.mark.parametrize("form", ["simple", "json", "fields"])
@pytest.mark.parametrize("arguments", [["lock", "n"], ["elect", "n", "v 1"]])
def test_output_matches_etcdctl(arguments: list[str], form: str, endpoint: str, client: Client) -> None:
    printed = []
    for tool in (ETCDCTL, [stand_in.raftctl()]):
        with running(endpoint, *arguments, "-w", form, tool=tool) as holder:
            first = holder.line()
            ended = holder.end(signal.SIGINT)
        printed.append((ended.status, normalized(first + ended.stdout)))
        assert client.count("n/") == 0
    assert printed[0] == printed[1]
    assert printed[1][0] == 0


@required
def test_observing_an_election_prints_the_same_as_etcdctl(endpoint: str, client: Client) -> None:
    for form in ("simple", "json", "fields"):
        printed = []
        for tool in (ETCDCTL, [stand_in.raftctl()]):
            name = f"seen-{form}"
            with (
                running(endpoint, "elect", "-l", name, "-w", form, tool=tool) as observer,
                client.election(name).campaign("first") as term,
            ):
                output = observer.line()
                term.proclaim("second")
                while b"second" not in output and b"c2Vjb25k" not in output:
                    output += observer.line()
                ended = observer.end(signal.SIGINT)
            printed.append((ended.status, normalized(output + ended.stdout)))
        assert printed[0] == printed[1]
        assert printed[1][0] == 0


def test_the_exit_status_is_that_of_the_command(endpoint: str, client: Client) -> None:
    before = leases(client)
    script = 'test "$ETCD_LOCK_KEY" && test "$ETCD_LOCK_REV" -gt 0 && echo out && exit 7'
    done = raftctl("--endpoints", endpoint, "lock", "status", "--", "sh", "-c", script)
    assert done == Result(7, b"out\n", "Error: sh exited with status 7\n")
    assert raftctl("--endpoints", endpoint, "lock", "status", "true").status == 0
    killed = raftctl("--endpoints", endpoint, "lock", "status", "--", "sh", "-c", "kill -9 $$")
    assert killed == Result(137, b"", "Error: sh was killed by signal 9\n")
    missing = raftctl("--endpoints", endpoint, "lock", "status", "no-such-command")
    assert missing.status == 1
    assert missing.stderr == "Error: no-such-command: command not found\n"
    assert client.count("status/") == 0
    assert leases(client) <= before


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_command_leaves_the_queue(number: signal.Signals, endpoint: str, client: Client) -> None:
    before = leases(client)
    for arguments in (["lock", "queue"], ["lock", "queue", "true"], ["elect", "queue", "me"]):
        with client.lock("queue"), running(endpoint, *arguments) as waiting:
            wait_queued(client, "queue", 2)
            assert waiting.end(number) == Result(-number, b"", "")
            wait_queued(client, "queue", 1)
    assert leases(client) <= before


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_the_command_ends_before_the_lock_is_released(number: signal.Signals, endpoint: str, client: Client) -> None:
    script = "trap 'echo terminated; exit 3' TERM; echo runs; while :; do sleep 0.05 & wait; done"
    with running(endpoint, "lock", "runs", "--", "sh", "-c", script) as holder:
        assert holder.line() == b"runs\n"
        wait_queued(client, "runs", 1)
        assert holder.end(number) == Result(-number, b"terminated\n", "Error: sh exited with status 3\n")
    assert client.count("runs/") == 0


@pytest.mark.parametrize("arguments", [["lock", "table"], ["elect", "table", "me"], ["elect", "-l", "table"]])
def test_an_unsupported_output_format_is_reported_before_the_lock_is_acquired(arguments: list[str]) -> None:
    refused = raftctl("--endpoints", "localhost:1", *arguments, "-w", "table")
    assert refused == Result(4, b"", "Error: --write-out table is not supported by this command: use simple or json\n")


@pytest.mark.parametrize("limit", ["0", "300ms"])
def test_a_timeout_leaves_the_queue_without_running_the_command(limit: str, endpoint: str, client: Client) -> None:
    arguments = ("--endpoints", endpoint, *LONG_TIMEOUTS, "lock", "busy")
    with client.lock("busy"):
        before = leases(client)
        refused = raftctl(*arguments, "--timeout", limit, "echo", "ran")
        assert (refused.status, refused.stdout, client.count("busy/")) == (75, b"", 1)
        assert "held by another client" in refused.stderr
        assert leases(client) <= before
    assert raftctl(*arguments, "--timeout", limit, "echo", "ran") == Result(0, b"ran\n", "")


def test_a_timeout_limits_only_the_wait(endpoint: str, client: Client) -> None:
    held = client.lock("soon").acquire()
    with running(endpoint, "lock", "soon", "--timeout", "3m", "echo", "ran") as waiting:
        wait_queued(client, "soon", 2)
        held.release()
        assert waiting.end() == Result(0, b"ran\n", "")
    assert raftctl("--endpoints", endpoint, "lock", "soon", "--timeout", "100ms", "sleep", "0.3").status == 0


def test_a_timeout_also_ends_the_wait_for_a_server() -> None:
    refused = raftctl("--endpoints", "localhost:1", "--command-timeout", "100ms", "lock", "n", "--timeout", "300ms")
    assert (refused.status, refused.stderr.splitlines()[-1]) == (1, "Error: could not connect to localhost:1")
    assert raftctl("lock", "n", "--timeout", "-1s").status == 128


def test_the_command_is_terminated_when_the_lock_is_lost(endpoint: str, client: Client) -> None:
    with running(endpoint, "lock", "--ttl", "2", "lost", "--", "sh", "-c", "echo runs; exec sleep 60") as holder:
        assert holder.line() == b"runs\n"
        client.revoke_lease(client.range(prefix="lost/").items[0].lease)
        assert holder.end() == Result(1, b"", "Error: the lock was lost: its lease expired\n")


def test_a_lost_lock_is_reported(endpoint: str, client: Client) -> None:
    with running(endpoint, "lock", "--ttl", "2", "revoked") as holder:
        assert holder.line().startswith(b"revoked/")
        client.revoke_lease(client.range(prefix="revoked/").items[0].lease)
        assert holder.end() == Result(1, b"\n", "Error: the lock was lost: its lease expired\n")


def test_the_lock_of_a_killed_holder_is_released_when_its_lease_expires(endpoint: str, client: Client) -> None:
    with running(endpoint, "lock", "--ttl", "2", "killed") as holder:
        assert holder.line().startswith(b"killed/")
        holder.end(signal.SIGKILL)
        with client.lock("killed", timeout=BOUND_SECONDS / 2):
            wait_queued(client, "killed", 1)


def test_the_next_candidate_becomes_leader_after_a_resignation(endpoint: str, client: Client) -> None:
    with (
        running(endpoint, "elect", "-l", "post") as observer,
        running(endpoint, "elect", "post", "one") as one,
    ):
        key = one.line()
        assert (one.line(), observer.line(), observer.line()) == (b"one\n", key, b"one\n")
        with running(endpoint, "elect", "post", "two") as two:
            wait_queued(client, "post", 2)
            assert one.end(signal.SIGTERM) == Result(0, b"", "")
            key = two.line()
            assert (two.line(), observer.line(), observer.line()) == (b"two\n", key, b"two\n")
            assert two.end(signal.SIGINT).status == 0
        assert observer.end(signal.SIGTERM) == Result(0, b"", "")
    assert client.count("post/") == 0
