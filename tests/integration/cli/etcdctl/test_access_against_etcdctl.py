"""The auth, user and role commands of raftctl and etcdctl have the same output with etcd and with raftkv."""

import os
import pty
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.client import Client
from tests.integration.cli.output import normal
from tests.support import secrets
from tests.support.programs.etcd_programs import required
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, environment, etcdctl, shared_errors
from tests.support.programs.servers import serve
from tests.support.users import CHEAP


class Case(NamedTuple):
    line: str
    stdin: bytes = b""


ROOT = "--user root:s3cret-r"
ANN = "--user ann:s3cret-a"
CASES = [
    *(Case(line) for line in ("auth enable", "auth disable", "auth enable x", "auth disable x")),
    *(Case(f"user {name}") for name in ("add", "delete", "get", "passwd", "list x", "add a b", "get a b")),
    *(Case(f"user {name}-role ann") for name in ("grant", "revoke")),
    *(Case(f"role {name}") for name in ("add", "delete", "get", "list x", "grant-permission r", "revoke-permission r")),
    Case("role grant-permission r some key"),
    Case("user add root:s3cret-r"),
    Case("user grant-role root root"),
    Case("user grant-role root none"),
    Case("user grant-role none root"),
    Case("user add ann --new-user-password s3cret-a -w json"),
    Case("user add bob --interactive=false -w fields", b"s3cret-b\n"),
    Case("user add x:y --no-password"),
    Case("user add :x"),
    Case("user add z:"),
    Case("user delete x:y"),
    Case("user delete x:y"),
    Case("user list"),
    Case("user list -w json"),
    *(Case(f"user list -w {form}") for form in ("fields", "table")),
    Case("role add r"),
    Case("role add r"),
    Case("role add r2 -w json"),
    Case("role list"),
    *(Case(f"role list -w {form}") for form in ("fields", "json", "table")),
    Case("role grant-permission r read foo"),
    Case("role grant-permission r WRITE foo zoo"),
    Case("role grant-permission r readwrite p --prefix"),
    Case("role grant-permission r readwrite '' --prefix -w fields"),
    Case("role grant-permission r read x --from-key -w json"),
    Case("role grant-permission r read '' --from-key"),
    Case("role grant-permission r read k --from-key --prefix"),
    Case("role grant-permission r read k l --prefix"),
    Case("role grant-permission r read k l --from-key"),
    Case("role grant-permission none read k"),
    *(Case(f"role get r -w {form}") for form in ("simple", "fields", "json", "table")),
    Case("role get none"),
    Case("role revoke-permission r foo zoo"),
    Case("role revoke-permission r foo"),
    Case("role revoke-permission r foo"),
    Case("role revoke-permission r x --from-key -w fields"),
    Case("role revoke-permission r '' --prefix"),
    Case("role revoke-permission r k l --prefix"),
    Case("role revoke-permission r p --prefix -w json"),
    Case("role grant-permission r readwrite p --prefix"),
    Case("user grant-role ann r"),
    Case("user grant-role ann r2"),
    *(Case(f"user get ann -w {form}") for form in ("simple", "json", "fields", "table")),
    Case("user get ann --detail"),
    Case("user get none"),
    Case("user passwd bob --interactive=false", b"s3cret-c\n"),
    Case("user passwd none --interactive=false", b"s3cret-c\n"),
    Case("auth enable"),
    Case("get p"),
    Case(f"{ROOT} put p 1"),
    Case(f"{ROOT} put q 1"),
    Case("--user root --password s3cret-r get q"),
    Case("--user root --password s3cret-wrong get q"),
    Case(f"{ANN} get p"),
    Case(f"{ANN} get q"),
    Case(f"{ANN} put pp 2"),
    Case(f"{ANN} put q 2"),
    Case(f"{ANN} del p"),
    Case(f"{ANN} del p --prefix"),
    Case(f"{ANN} get '' --prefix"),
    Case("--user bob:s3cret-b get p"),
    Case("--user bob:s3cret-c get p"),
    Case("--user none:s3cret-c get p"),
    Case("--user bob: get p"),
    Case("--user : get p"),
    Case(f"{ANN} user get ann"),
    Case(f"{ANN} user get bob"),
    Case(f"{ANN} user list"),
    Case(f"{ANN} role get r"),
    Case(f"{ANN} role list"),
    Case(f"{ANN} role add mine"),
    Case(f"{ANN} auth disable"),
    Case(f"{ROOT} user delete root"),
    Case(f"{ROOT} user revoke-role root root"),
    Case(f"{ROOT} user revoke-role ann none"),
    Case(f"{ROOT} user revoke-role ann r2"),
    Case(f"{ROOT} user revoke-role ann r -w fields"),
    Case(f"{ANN} get p"),
    Case(f"{ROOT} role delete r"),
    Case(f"{ROOT} role delete none"),
    Case(f"{ROOT} user delete ann -w json"),
    Case(f"{ANN} get p"),
    Case(f"{ROOT} auth disable"),
    Case("get p"),
    Case("user revoke-role root root"),
    Case("role list"),
    # This creates the role root, and grants it to the user root.
    Case("auth enable"),
    Case(f"{ROOT} role list"),
    Case(f"{ROOT} user get root"),
]
type Results = list[Result]


def _run_all(tool: Callable[..., Result], kind: str, directory: Path, ports: tuple[int, int]) -> Results:
    with serve(kind, directory, ports, CHEAP) as live:
        return [tool("--endpoints", live, *LONG_TIMEOUTS, *shlex.split(case.line), stdin=case.stdin) for case in CASES]


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], tuple[Results, Results]]:
    """Run all cases once for each kind of server, and return the results of etcdctl and raftctl."""
    done: dict[str, tuple[Results, Results]] = {}

    def get(kind: str) -> tuple[Results, Results]:
        if kind not in done:
            ports = free_ports(2)
            directory = tmp_path_factory.mktemp(kind)
            done[kind] = (
                _run_all(etcdctl, kind, directory / "etcdctl", (ports[0], ports[1])),
                _run_all(raftctl, kind, directory / "raftctl", (ports[0], ports[1])),
            )
        return done[kind]

    return get


@required
@pytest.mark.parametrize("number", range(len(CASES)), ids=lambda number: CASES[number].line)
@pytest.mark.parametrize("kind", [pytest.param("etcd", marks=pytest.mark.soak), "raftkv"])
def test_output_matches_etcdctl(kind: str, number: int, runs: Callable[[str], tuple[Results, Results]]) -> None:
    theirs, ours = (results[number] for results in runs(kind))
    assert "Traceback" not in ours.stderr
    assert normal(ours.stdout.decode()) == normal(theirs.stdout.decode())
    assert shared_errors(ours.stderr) == shared_errors(theirs.stderr)
    assert ours.status == theirs.status


def test_a_token_replaces_the_login(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path, flags=CHEAP) as live:
        for line in ("user add root:s3cret-r", "auth enable"):
            assert raftctl("--endpoints", live, *line.split()).status == 0
        with Client(live) as client:
            token = client.auth.authenticate("root", "s3cret-r")
        secrets.register(token)
        found = raftctl("--endpoints", live, "--debug", "--auth-jwt-token", token, "user", "list")
        assert (found.status, found.stdout) == (0, b"root\n")
        refused = raftctl("--endpoints", live, "--auth-jwt-token", "unknown", "user", "list")
        assert refused.stderr == "Error: etcdserver: invalid auth token\n"


ON_TERMINAL = "import os, sys; os.login_tty(os.dup(0)); os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"
"""Runs Python with stdin as its controlling terminal."""


def test_a_password_is_read_from_the_terminal_and_not_shown(tmp_path: Path) -> None:
    """raftctl prompts on a terminal for a password that is missing in --user, and twice for a new one."""

    def at_terminal(*arguments: str, typed: str) -> str:
        terminal, theirs = pty.openpty()
        # Not pty.fork(): Python code that runs after a fork can wait for a lock that another thread held.
        command = [sys.executable, "-c", ON_TERMINAL, "-m", "raftctl", *arguments]
        process = subprocess.Popen(command, stdin=theirs, env=environment())
        os.close(theirs)
        shown = b""
        for line in typed.splitlines():
            while not shown.endswith(b": "):
                shown += os.read(terminal, 1)
            shown += b"\n"
            os.write(terminal, line.encode() + b"\n")
        while True:
            try:
                shown += os.read(terminal, 1000)
            except OSError:
                break
        process.wait()
        os.close(terminal)
        return shown.decode()

    with serve("raftkv", tmp_path, flags=CHEAP) as live:
        assert "User root created" in at_terminal("--endpoints", live, "user", "add", "root", typed="hush\nhush\n")
        different = at_terminal("--endpoints", live, "user", "add", "ann", typed="hush\nhash\n")
        assert "the passwords do not match" in different
        assert "Authentication Enabled" in at_terminal("--endpoints", live, "auth", "enable", typed="")
        shown = at_terminal("--endpoints", live, "--user", "root", "role", "list", typed="hush\n")
        assert "root" in shown
        assert "hush" not in shown + different
