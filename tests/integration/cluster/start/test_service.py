"""A member as a service: what it tells systemd, the priorities of its output, and SIGHUP.

tests/packaging/deploy/test_systemd_machines.py checks the same under a real systemd.
"""

import contextlib
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator
from http.client import HTTPConnection

import pytest

from raftkv.supervision.process import responds
from raftkv.supervision.program import RAFTKV, member_environment
from raftkv.testing import until
from tests.support.programs.processes import START_SECONDS, Cluster, Process


@contextlib.contextmanager
def service_manager(member: Process) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        name = f"raftkv-{uuid.uuid4().hex}"
        manager.bind(f"\0{name}")
        manager.settimeout(START_SECONDS)
        member.set_variable("NOTIFY_SOCKET", f"@{name}")
        yield manager


def peer_url(member: Process) -> str:
    return member.flag("--initial-advertise-peer-urls")


def receive(manager: socket.socket, pattern: str) -> list[str]:
    """Return the notifications up to the first one that matches."""
    received = [manager.recv(4096).decode()]
    while not re.search(pattern, received[-1]):
        received.append(manager.recv(4096).decode())
    return received


def test_the_status_names_the_members_that_are_missing(new_three: Cluster) -> None:
    first, second, third = new_three.members
    with service_manager(first) as manager:
        first.start()
        waiting = receive(manager, f"^STATUS=waiting for other members: m1, m2 are missing, .*{peer_url(third)}")
        second.start()
        waiting += receive(manager, f"^STATUS=waiting for other members: m2 is missing, .*{peer_url(third)}")
        assert "READY" not in "".join(waiting)
        third.start()
        receive(manager, "^READY=1\nSTATUS=serving as")
        assert first.responds("/readyz")
        new_three.wait_ready()
        first.stop()
        receive(manager, "^STATUS=stopped$")

        second.kill()
        third.kill()
        first.start()
        waiting = receive(manager, "^STATUS=waiting for a quorum: 1 of 3 voters can be reached; no connection to ")
        assert "READY" not in "".join(waiting)
        assert f"{second.name} at {peer_url(second)}" in waiting[-1]
        assert peer_url(third) in waiting[-1]


def test_a_notification_that_fails_is_repeated(new_one: Cluster) -> None:
    """systemd would otherwise kill a healthy member, which seems never to finish its start."""
    member, name = new_one.members[0], f"raftkv-{uuid.uuid4().hex}"
    member.set_variable("NOTIFY_SOCKET", f"@{name}")
    new_one.start()
    # Give the member time to report its last status.
    time.sleep(1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(START_SECONDS)
        receive(manager, "^READY=1")
    member.stop()
    assert member.log().count("cannot notify systemd") == 2, "once before it listened, and once afterwards"


def test_a_member_that_rejoins_is_ready_only_as_a_voter(new_three: Cluster) -> None:
    """Otherwise a rolling restart would stop the next member, and take the quorum."""
    new_three.start()
    member = new_three.members[0]
    member.kill()
    shutil.rmtree(member.data)
    member.set_flag("--auto-rejoin", "true")
    with service_manager(member) as manager:
        member.start()
        assert re.search("serving as (a follower|the leader)", receive(manager, "READY=1")[-1])


def test_lines_have_priorities_only_on_the_stream_of_the_journal(new_one: Cluster) -> None:
    member = new_one.members[0]
    member.set_variable("RAFTKV_MISSPELT", "1")
    member.set_variable("JOURNAL_STREAM", "1:1")
    new_one.start()
    member.stop()
    assert not re.search("^<", member.log(), re.MULTILINE)

    stream = member.log_file.stat()
    member.set_variable("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    new_one.start()
    member.stop()
    member.set_flag("--listen-metrics-urls", member.client_url)
    member.start()
    assert member.wait() == 1
    for pattern in (r"<4>\S+ warn .*RAFTKV_MISSPELT", r"<6>\S+ info .*stopped", "<3>raftkv: "):
        assert re.search(f"^{pattern}", member.log(), re.MULTILINE)


@contextlib.contextmanager
def in_session(member: Process, terminal: int | None, *prefix: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a member in a session of its own, whatever terminal the tests have."""
    # A session leader acquires the first terminal that it opens.
    opening = "" if terminal is None else f"exec <{os.ttyname(terminal)}; "
    command = ["sh", "-c", f'{opening}exec "$@"', "sh", *prefix, *RAFTKV.command, *member.arguments]
    with member.log_file.open("ab") as log:
        variables = member_environment({})
        process = subprocess.Popen(command, stdout=log, stderr=log, env=variables, start_new_session=True)
    try:
        until(lambda: responds(HTTPConnection(member.endpoint), "/readyz"), "the member serves", START_SECONDS)
        yield process
    finally:
        process.kill()
        process.wait()


def check_still_runs(process: subprocess.Popen[bytes]) -> None:
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(2)


def test_sighup_does_not_stop_a_member(new_one: Cluster) -> None:
    with in_session(new_one.members[0], None) as process:
        process.send_signal(signal.SIGHUP)
        process.terminate()
        assert process.wait(START_SECONDS) == 0


@pytest.mark.parametrize("nohup", [False, True])
def test_a_member_stops_with_its_terminal(new_one: Cluster, nohup: bool) -> None:
    member, (ours, theirs) = new_one.members[0], pty.openpty()
    with open(ours, "rb") as window, open(theirs, "rb"), in_session(member, theirs, *["nohup"] * nohup) as process:
        if nohup:
            window.close()
            check_still_runs(process)
        else:
            process.send_signal(signal.SIGHUP)
            check_still_runs(process)
            window.close()
            assert process.wait(START_SECONDS) == 0
            assert "the terminal has closed" in member.log()
