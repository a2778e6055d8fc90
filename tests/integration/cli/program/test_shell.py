"""raftctl as a Unix program: in bash, under xargs and on a terminal. A test with the fixture `tool` runs etcdctl too.

An exit status alone cannot show these properties, because a shell reports the same one for `exit 130` and for SIGINT.
"""

import contextlib
import functools
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import until
from tests.integration.cli.locking import wait_queued
from tests.integration.cli.shells import Script, bash, install
from tests.support.programs.etcd_programs import required
from tests.support.programs.raftctl import run
from tests.support.programs.servers import serve

type Shell = Callable[..., contextlib.AbstractContextManager[Script]]
CTRL_C, CTRL_Z = "\x03", "\x1a"
WORKER = """
trap 'echo stopping; sleep 0.3 && echo cleaned >>log; exit 0' TERM
sh -c 'echo ready; exec sleep 600' & wait
"""
"""A program whose cleanup takes a while, and starts a process that must not be terminated.

Its child announces itself, because between fork and exec it would lose a signal to the inherited trap.
"""
SLOW_FORKS = """
import mmap, os

for pid in (0, os.getppid()):
    os.sched_setaffinity(pid, {min(os.sched_getaffinity(0))})
mappings = [mmap.mmap(-1, 1) for _ in range(30_000)]
for number in range(50):
    if not os.fork():
        os.execlp("sleep", "sleep", "600")
    if number == 1:
        print("ready", flush=True)
os.wait()
"""
"""A program that is almost always inside fork(2), which must copy its many mappings.

It shares a core with raftctl. If it were running on another core, SIGTERM would abort the fork and hide the race.
"""
BLOCKED_SPAWN = """
import os

os.posix_spawnp("true", ["true"], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, fifo, os.O_RDONLY, 0) for fifo in "ab"])
"""
"""A program that SIGSTOP cannot stop: it waits in vfork(2) until someone has opened the FIFOs `a` and `b`."""


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("shell")) as live:
        yield live


@pytest.fixture
def client(endpoint: str) -> Iterator[Client]:
    with Client(endpoint, timeout=60) as made:
        made.delete(prefix="")
        made.put("k", "v")
        yield made


@pytest.fixture(params=["raftctl", pytest.param("etcdctl", marks=required)])
def tool(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def shell(request: pytest.FixtureRequest, tmp_path: Path, endpoint: str, client: Client) -> Shell:
    """Starts a script in which `$REV` is the revision of the key `k`."""
    install(request.getfixturevalue("tool") if "tool" in request.fixturenames else "raftctl", tmp_path)
    (tmp_path / "worker").write_text(WORKER)
    start = functools.partial(bash, directory=tmp_path, endpoint=endpoint)
    return lambda text, **options: start(f"REV={client.get('k').revision}\n{text}", **options)


def result(shell: Shell, text: str) -> tuple[int, str]:
    with shell(text) as script:
        return script.end()


# Ending a command


@pytest.mark.parametrize(
    ("job", "number"),
    [
        ("sh worker; echo done", signal.SIGTERM),
        ("sh worker; echo done", signal.SIGHUP),
        ("(setsid env -i sh worker &); sleep 600", signal.SIGTERM),
    ],
)
def test_a_lock_outlasts_all_processes_of_a_terminated_job(
    shell: Shell, client: Client, tmp_path: Path, job: str, number: int
) -> None:
    with shell(f"exec ctl lock job -- sh -c '{job}'") as script:
        script.until("ready")
        script.process.send_signal(number)
        with client.lock("job", timeout=60):
            assert (tmp_path / "log").read_text() == "cleaned\n"
        assert script.end() == (-number, "ready\nstopping\n")


def test_a_job_that_keeps_forking_is_ended_completely(shell: Shell) -> None:
    job = "for i in 1 2; do (for j in $(seq 200); do sleep 600 & test $j = 5 && echo ready; done; wait) & done; wait"
    with shell(f"exec ctl lock job -- sh -c '{job}'") as script:
        script.until("ready")
        script.process.terminate()
        assert script.end()[0] == -signal.SIGTERM


def test_a_fork_in_progress_does_not_escape_the_end_of_a_job(shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "job").write_text(SLOW_FORKS)
    with shell(f"exec ctl lock job {sys.executable} job") as script:
        script.until("ready")
        script.process.terminate()
        assert script.end()[0] == -signal.SIGTERM


def test_a_process_that_cannot_stop_does_not_keep_sigterm_from_the_others(shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "job").write_text(BLOCKED_SPAWN)
    job = f"{sys.executable} job & true >a; sh worker; echo done"
    with shell(f"mkfifo a b; exec ctl lock job -- sh -c '{job}'") as script:
        script.until("ready")
        script.process.terminate()
        script.until("stopping")
        (tmp_path / "b").write_text("")
        assert script.end()[0] == -signal.SIGTERM


def test_a_killed_script_leaves_no_program_behind(shell: Shell, client: Client, tmp_path: Path) -> None:
    with shell("exec ctl lock job -- sh -c 'sh worker & read line; kill -9 $$'") as script:
        script.until("ready")
        script.type("\n")
        with client.lock("job", timeout=60):
            assert (tmp_path / "log").exists()
        assert script.end()[0] == 137


def test_a_lost_lock_kills_a_descendant_that_ignores_sigterm(shell: Shell, client: Client, tmp_path: Path) -> None:
    job = '(trap "" TERM; sh -c "echo stubborn; sleep 600") & sh worker; echo done'
    with shell(f"exec ctl lock --ttl 3 job -- sh -c '{job}'") as script:
        script.until("ready")
        script.until("stubborn")
        began = time.monotonic()
        client.revoke_lease(client.range(prefix="job/").items[0].lease)
        status, printed = script.end()
    assert time.monotonic() - began >= 5
    assert (status, printed.splitlines()[2:]) == (1, ["stopping", "Error: the lock was lost: its lease expired"])
    assert (tmp_path / "log").exists()


def test_background_processes_survive_a_normal_exit(tool: str, shell: Shell, client: Client) -> None:
    with shell("ctl lock job -- sh -c 'sleep 600 >/dev/null 2>&1 & echo $!'") as script:
        status, pid = script.end()
        assert (status, client.count("job/")) == (0, 0)
        assert ") Z " not in Path(f"/proc/{int(pid)}/stat").read_text()


def test_a_child_from_before_exec_is_not_part_of_the_job(shell: Shell) -> None:
    with shell("exec > >(cat; echo logger ends); exec ctl lock job -- sh worker") as script:
        script.until("ready")
        script.process.terminate()
        assert script.end() == (0, "ready\nstopping\nlogger ends\n")


def test_orphans_do_not_pile_up_as_zombies(shell: Shell) -> None:
    job = "pid=$(sh -c 'sleep 0.1 >/dev/null & echo $!'); while kill -0 $pid 2>/dev/null; do sleep 0.02; done"
    assert result(shell, f"cat >job <<'END'\n{job}\nEND\nctl lock job sh job") == (0, "")


@pytest.mark.parametrize("interactive", [False, True])
def test_a_terminated_watch_ends_its_command(shell: Shell, client: Client, tmp_path: Path, interactive: bool) -> None:
    line = f"watch k --rev {client.get('k').revision} -- sh -c 'sh worker; echo done'"
    with shell(f"exec ctl {'watch -i' if interactive else line}") as script:
        script.type(line + "\n")
        script.until("ready")
        script.process.terminate()
        assert script.process.wait(60) == -signal.SIGTERM
        assert (tmp_path / "log").exists()
        assert script.end()[1] == "PUT\nk\nv\nready\nstopping\n"


# Ctrl-C, Ctrl-Z and closed pipes


@pytest.mark.parametrize("command", ["", "-- sh -c 'echo ready; exec sleep 600'"])
def test_ctrl_c_in_a_watch_stops_the_script(tool: str, shell: Shell, client: Client, command: str) -> None:
    with shell(f"ctl watch k --rev $REV -w simple {command}; ctl del k", terminal=True) as script:
        script.until("ready" if command else "v\n")
        script.type(CTRL_C)
        status, printed = script.end()
    assert (status, "Traceback" in printed, client.count("k")) == (-signal.SIGINT, False, 1)


def test_ctrl_c_while_waiting_for_a_lock_stops_the_script(shell: Shell, client: Client) -> None:
    with client.lock("job"), shell("ctl lock job true; ctl del k", terminal=True) as script:
        wait_queued(client, "job", 2)
        script.type(CTRL_C)
        assert script.end() == (-signal.SIGINT, "^C")
        assert client.count("job/") == 1


def test_ctrl_c_ends_a_job_with_its_background_processes(shell: Shell, client: Client, tmp_path: Path) -> None:
    with shell("ctl lock job -- sh -c 'sh worker & wait'; ctl del k", terminal=True) as script:
        script.until("ready")
        script.type(CTRL_C)
        with client.lock("job", timeout=60):
            assert (tmp_path / "log").exists()
        assert script.end()[0] == -signal.SIGINT


def test_a_job_gets_ctrl_c_once_and_can_read_the_terminal(shell: Shell) -> None:
    job = 'trap "echo interrupt" INT; echo ready; until read line; do :; done; echo "got $line"'
    with shell(f"ctl lock job -- sh -c '{job}'; echo status $?", terminal=True) as script:
        script.until("ready")
        script.type(CTRL_C)
        script.until("interrupt")
        script.type("word\n")
        status, printed = script.end()
    assert (status, printed.count("interrupt"), printed.endswith("got word\nstatus 0\n")) == (0, 1, True)


@pytest.mark.parametrize("line", ["lock job", "elect job me"])
def test_ctrl_c_is_the_normal_end_of_a_holder(tool: str, shell: Shell, client: Client, line: str) -> None:
    with shell(f"ctl {line}; echo status $?", terminal=True) as script:
        script.until("job/")
        script.type(CTRL_C)
        assert script.end()[1].endswith("status 0\n")
    assert client.count("job/") == 0


def test_a_holder_in_the_background_of_a_script_accepts_sigint(tool: str, shell: Shell) -> None:
    with shell("ctl lock job & read line; kill -INT $!; wait $!") as script:
        script.until("job/")
        script.type("\n")
        assert script.end()[0] == 0


def test_a_holder_dies_of_sighup(tool: str, shell: Shell) -> None:
    with shell("exec ctl lock job") as script:
        script.until("job/")
        script.process.send_signal(signal.SIGHUP)
        assert script.end()[0] == -signal.SIGHUP


def test_a_long_ctrl_z_loses_the_lock(shell: Shell, client: Client) -> None:
    text = "set -m; ctl lock --ttl 3 job -- sh worker; read line; fg; echo status $?"
    with shell(text, terminal=True) as script:
        script.until("ready")
        script.type(CTRL_Z)
        wait_queued(client, "job", 0)
        script.type("\n")
        assert script.end()[1].endswith("stopping\nError: the lock was lost: its lease expired\nstatus 1\n")


@pytest.mark.parametrize("line", ["get", "watch --rev $REV", "lock job echo"])
def test_a_closed_pipe_stops_xargs(tool: str, shell: Shell, line: str) -> None:
    # xargs has status 123 if it has run all commands, and 124 or 125 if one has made it stop.
    status, printed = result(shell, f"exec 3> >(:); wait $!; echo k k k | xargs -n1 ctl {line} >&3")
    assert status == (124 if tool == "etcdctl" and line.startswith("lock") else 125), printed
    assert tool == "etcdctl" or len(printed.splitlines()) == 1


INTERRUPT_AT_IMPORT = """
import os, runpy, sys

remaining = int(sys.argv.pop())

def count(event, arguments):
    global remaining
    if event == "import" and "raftctl.__main__" in sys.modules:
        remaining -= 1
        if not remaining:
            os.kill(os.getpid(), 2)

sys.addaudithook(count)
runpy.run_path(sys.argv.pop())
"""
"""Runs the program in the last but one argument, which gets SIGINT when it begins its nth import."""


@pytest.mark.parametrize("step", [60, pytest.param(1, marks=pytest.mark.soak)])
def test_no_moment_of_the_start_prints_a_traceback(endpoint: str, tmp_path: Path, step: int) -> None:
    command = [sys.executable, "-c", INTERRUPT_AT_IMPORT, "--endpoints", endpoint, "get", "none"]
    command.append(str(install("raftctl", tmp_path)))
    number = 1
    while (done := run([*command, str(number)])).status:
        assert done == (-signal.SIGINT, b"", ""), number
        number += step
    assert number > 100


@pytest.mark.parametrize("moment", ["Finalizer()", "cleanup()"])
def test_an_interrupt_is_not_lost_in_a_finalizer_or_a_failed_cleanup(moment: str) -> None:
    code = f"""
import signal
from raftctl.__main__ import main
from raftctl.main import version

class Finalizer:
    def __del__(self):
        signal.raise_signal(signal.SIGINT)

def cleanup():
    try:
        signal.raise_signal(signal.SIGINT)
    finally:
        raise OSError

version.callback = lambda: {moment}
main()
"""
    assert run([sys.executable, "-c", code, "version"]) == (-signal.SIGINT, b"", "")


# What a command inherits


@pytest.mark.parametrize("line", ["lock job", "watch k --rev $REV"])
def test_a_command_gets_exactly_the_callers_files(tool: str, shell: Shell, tmp_path: Path, line: str) -> None:
    job = """sh -c 'cat $0 >&3; ls /proc/$$/fd; exit 1' <(echo x) 3>log"""
    expected = result(shell, job)[1]
    assert f"\n{expected}Error" in "\n" + result(shell, f"ctl {line} -- {job} 2>/dev/null; echo Error")[1]
    assert (tmp_path / "log").read_text() == "x\n"


@pytest.mark.parametrize("given", ["", "LC_CTYPE=C", "LC_CTYPE=C.UTF-8 GRPC_VERBOSITY=ERROR"])
def test_a_command_gets_exactly_the_callers_environment(tool: str, shell: Shell, endpoint: str, given: str) -> None:
    start = f'env -i PATH="$PATH" PYTHONPATH="$PYTHONPATH" ODD=$\'\\xff\' {given}'
    ours = f"{start} ctl --endpoints {endpoint} lock job env | grep -av ^ETCD_LOCK_ | sort"
    assert result(shell, f"diff -a <({start} env | sort) <({ours})") == (0, "")


@pytest.mark.parametrize("line", ["lock job", "watch k --rev $REV"])
def test_a_command_keeps_standard_input(shell: Shell, line: str) -> None:
    assert "got word\n" in result(shell, f"echo word | ctl {line} -- sh -c 'echo got $(cat); exit 1'")[1]


def test_the_command_of_an_interactive_watch_does_not_take_its_input(shell: Shell, client: Client) -> None:
    with shell("exec ctl watch -i") as script:
        script.type(f"watch k --rev {client.get('k').revision} -- sh -c 'cat; exit 1'\n")
        assert script.end() == (1, "PUT\nk\nv\nError: sh exited with status 1\n")


def test_a_command_gets_the_callers_ignored_signals(shell: Shell) -> None:
    show = "grep -E 'Sig(Ign|Blk)' /proc/self/status"
    _, printed = result(shell, f"trap '' HUP INT; {show}; ctl lock job -- {show}")
    # The C library reserves the signals from 32 on.
    masks = [int(line.split()[1], 16) & 0x7FFFFFFF for line in printed.splitlines()]
    assert masks[:2] == masks[2:]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("watch large --rev $REV -- true", "argument list too long"),
        ("watch k --rev $REV -- ./worker", "permission denied"),
        ("lock job ./missing", "no such file or directory"),
        ("lock job ./garbage", "exec format error"),
    ],
)
def test_a_failed_start_names_its_cause(tool: str, shell: Shell, client: Client, line: str, cause: str) -> None:
    client.put("large", "x" * 140_000)
    status, printed = result(shell, f"echo text >garbage; chmod +x garbage; ctl {line} >/dev/null")
    assert (status, cause in printed) == (1, True), printed


def test_a_missing_interpreter_is_not_reported_as_a_missing_command(shell: Shell) -> None:
    _, printed = result(shell, r"printf '#!/bin/sh\r\n' >job; chmod +x job; ctl lock job job")
    assert printed == "Error: job: its interpreter was not found: check the #! line\n"


# A slow reader


@pytest.mark.parametrize(("count", "size"), [(100, 100_000), pytest.param(2000, 5000, marks=pytest.mark.soak)])
def test_a_slow_reader_of_a_watch_survives_a_compaction(
    shell: Shell, client: Client, tmp_path: Path, count: int, size: int
) -> None:
    reader = f"head -n 3; read line </dev/fd/3; head -n {3 * count} | grep -c PUT; echo counted"
    with shell(f"exec 3<&0; mkdir spool; TMPDIR=spool exec ctl watch k --rev $REV > >({reader})") as script:
        script.until("v\n")
        for _ in range(count):
            revision = client.put("k", "x" * size)

        def spooled() -> list[os.stat_result]:
            found = []
            for link in Path(f"/proc/{script.process.pid}/fd").iterdir():
                with contextlib.suppress(OSError):
                    found += [link.stat()] if os.readlink(link).startswith(str(tmp_path / "spool")) else []
            return found

        until(lambda: sum(one.st_size for one in spooled()) > count * size - (2 << 20), "the watch has read ahead")
        assert [(one.st_nlink, one.st_mode & 0o077) for one in spooled()] == [(0, 0)]
        client.admin.compact(revision, physical=True)
        script.type("\n")
        script.until("counted")
        assert script.printed == f"PUT\nk\nv\n{count}\ncounted\n"
