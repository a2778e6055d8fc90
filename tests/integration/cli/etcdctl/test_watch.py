"""raftctl watch and etcdctl watch print the same output for the same changes."""

import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.integration.cli.streaming import Running
from tests.support.programs import stand_in
from tests.support.programs.etcd_programs import required
from tests.support.programs.raftctl import ETCDCTL, etcdctl, shared_errors
from tests.support.programs.servers import serve
from tests.support.programs.zygote import raftctl

SENTINEL = "w/~end"


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A server with a history of all kinds of changes. The last one is the put of the sentinel."""
    with serve("raftkv", tmp_path_factory.mktemp("server")) as endpoint, Client(endpoint) as client:
        client.put("w/a", "1")
        client.put("w/a", "2")
        client.put("w/quoted", b'q"\\\x01\xff\n')
        client.put("other", "x")
        client.delete("w/a")
        client.delete(prefix="w/")
        client.put(SENTINEL, "x")
        yield endpoint


def both(live: str, *arguments: str, until: bytes) -> tuple[bytes, bytes]:
    with Running([stand_in.raftctl(), "--endpoints", live, *arguments]) as ours:
        found = ours.until(until)
    with Running([ETCDCTL, "--endpoints", live, *arguments]) as theirs:
        return found, theirs.until(until)


@required
@pytest.mark.parametrize(
    "line",
    [
        "w/ --prefix --rev 2",
        "--prefix --rev=2 --prev-kv w/",
        "w/ --prefix --rev 2 --hex",
        "w/a w0 --rev 1 --prev-kv",
        "w/ --prefix --rev 2 --prev-kv -w json",
        "w/ --prefix --rev 2 --prev-kv -w fields",
        "w/ --prefix --rev 2 -w protobuf",
    ],
)
def test_every_output_format_matches_etcdctl(live: str, line: str) -> None:
    # The sentinel's value is the last output, in a different encoding for each format.
    until = rb'"Lease" : 0\n$|~end\nx\n$|\\x65\\x6e\\x64\n\\x78\n$|"CancelReason":""}\n$|~end[^~]*x'
    if "fields" in line:
        until = rb'~end"\n(.*\n)*"Lease" : 0\n'
    ours, theirs = both(live, "watch", *line.split(), until=until)
    assert ours == theirs


@required
def test_a_command_gets_the_event_in_its_environment(live: str) -> None:
    script = 'env | grep ETCD_WATCH | sort; echo "$0 $1"'
    ours, theirs = both(
        live, *("watch", "w/", "--prefix", "--rev", "2", "--", "sh", "-c", script, "zero", "--one"),
        until=rb'~end"\n.*\n.*\nzero --one\n',
    )  # fmt: skip
    revision = rb"(?<=ETCD_WATCH_REVISION=)\d+"
    assert re.sub(revision, b"", ours) == re.sub(revision, b"", theirs)
    assert b'ETCD_WATCH_KEY="w/a"' in ours
    # The revision of each change, where etcdctl gives that of the store.
    assert list(map(int, re.findall(revision, ours))) == [2, 3, 4, 6, 7, 8]
    assert re.findall(revision, theirs) == [b"8"] * 6


@required
def test_interactive_commands(live: str) -> None:
    printed = []
    for command in ([stand_in.raftctl(), "--endpoints", live], [ETCDCTL, "--endpoints", live]):
        with Running([*command, "watch", "-i"]) as running:
            running.write_line("")
            running.write_line("nonsense")
            running.write_line("watch")
            running.write_line('watch "w/" --prefix --rev 2 --prev-kv')
            printed.append(running.until(rb"~end\nx\n"))
    assert printed[0] == printed[1]


@required
def test_an_interactive_watch_can_run_a_command(live: str) -> None:
    printed = []
    for command in ([stand_in.raftctl(), "--endpoints", live], [ETCDCTL, "--endpoints", live]):
        with Running([*command, "watch", "-i"]) as running:
            running.write_line("watch w/ --prefix --rev 2 -- printenv ETCD_WATCH_KEY")
            printed.append(running.until(rb'"w/~end"\n'))
    assert printed[0] == printed[1]
    assert b'"w/a"\n' in printed[0]


@required
@pytest.mark.parametrize(
    "line",
    [
        "watch",
        "watch k --",
        "watch -- echo",
        "watch a b --prefix",
        "watch b a --rev 1",
    ],
)
def test_errors_match_etcdctl(live: str, line: str) -> None:
    ours = raftctl("--endpoints", live, *line.split())
    theirs = etcdctl("--endpoints", live, *line.split())
    assert (ours.status, ours.stdout) == (theirs.status, theirs.stdout)
    assert "Error: " in ours.stderr


def test_interactive_progress_requests(live: str) -> None:
    with Running([stand_in.raftctl(), "--endpoints", live, "watch", "-i"]) as running:
        running.write_line("watch nothing --progress-notify")
        running.write_line("progress")
        assert re.fullmatch(rb"progress notify: \d+\n", running.until(rb"\n"))


def test_an_interrupt_ends_a_watch_without_output(live: str) -> None:
    # With many watches, the process may end before a watch thread can print an error.
    with Running([stand_in.raftctl(), "--endpoints", live, "watch", "-i"]) as running:
        for number in range(20):
            running.write_line(f"watch nothing/{number}")
        running.write_line("progress")
        running.until(rb"(progress notify: \d+\n){20}")
        running.process.send_signal(signal.SIGINT)
        _, errors = running.process.communicate()
        assert (running.process.returncode, errors) == (-signal.SIGINT, b"")


def test_keys_can_be_set_in_the_environment(live: str) -> None:
    variables = {"RAFTCTL_WATCH_KEY": "w/a", "RAFTCTL_WATCH_RANGE_END": "w/b"}
    with Running([stand_in.raftctl(), "--endpoints", live, "watch", "--rev", "2"], **variables) as running:
        assert running.until(rb"DELETE\n.*\n\n") == b"PUT\nw/a\n1\nPUT\nw/a\n2\nDELETE\nw/a\n\n"
    assert raftctl("watch", "k", RAFTCTL_WATCH_KEY="k").status == 128
    assert raftctl("watch", RAFTCTL_WATCH_RANGE_END="k").status == 128


def test_a_command_that_fails_ends_the_watch(live: str) -> None:
    result = raftctl("--endpoints", live, *["watch", "w/a", "--rev", "2", "--", "sh", "-c"], "exit 7")
    assert (result.status, result.stderr) == (1, "Error: sh exited with status 7\n")
    result = raftctl("--endpoints", live, *["watch", "w/a", "--rev", "2", "--", "nosuchcommand"])
    assert result.status == 1
    assert "not found" in result.stderr


@required
def test_compacted_history(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint) as client:
        for number in range(4):
            client.put("k", str(number))
        client.admin.compact(4)
        for form in ("simple", "json", "fields"):
            arguments = ("--endpoints", endpoint, "watch", "k", "--rev", "2", "-w", form)
            ours, theirs = raftctl(*arguments), etcdctl(*arguments)
            assert ours.status == theirs.status == 5
            assert ours.stdout == theirs.stdout
            assert shared_errors(ours.stderr) == shared_errors(theirs.stderr) != []
