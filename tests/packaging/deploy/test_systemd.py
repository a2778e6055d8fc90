"""The unit in deploy/systemd: what systemd-analyze says about it, and real members with its command and variables.

Guarantees: safe-rollouts.
"""

import contextlib
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.server.config.flags import parse
from raftkv.supervision.program import spawn
from raftkv.testing import until
from tests.support.folders import on_loopback, prepare
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS

pytestmark = pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd-analyze is not installed")

UNIT = (ROOT / "deploy/systemd/raftkv.service").read_text().replace("=/opt/raftkv/", f"={sys.prefix}/")


def directive(name: str) -> list[str]:
    return re.findall(rf"^{name}=(.*)$", UNIT, re.MULTILINE)


def variables() -> dict[str, str]:
    return dict(line.split("=", 1) for line in directive("Environment"))


def command(folder: Path) -> list[str]:
    """Return the unit's command for a member whose folder is not in /etc."""
    return shlex.split(directive("ExecStart")[0].replace("/etc/raftkv", str(folder)))


def analyze(*arguments: str | Path) -> str:
    done = subprocess.run(["systemd-analyze", *arguments], capture_output=True, text=True, timeout=START_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def allowed_calls() -> set[str]:
    """Return the system calls that pass the unit's filter."""
    groups = {
        name: re.findall(r"^ +([@\w-]+)$", body, re.MULTILINE)
        for name, body in re.findall(r"^(@[\w-]+)\n((?: .*\n)+)", analyze("syscall-filter"), re.MULTILINE)
    }

    def expand(names: list[str]) -> set[str]:
        return {call for name in names for call in (expand(groups[name]) if name in groups else [name])}

    allowed, denied = directive("SystemCallFilter")
    return expand(allowed.split()) - expand(denied.removeprefix("~").split())


@pytest.fixture
def unit(tmp_path: Path) -> Path:
    (tmp_path / "raftkv.service").write_text(UNIT)
    return tmp_path / "raftkv.service"


def test_systemd_accepts_every_line(unit: Path) -> None:
    # Unknown directives and invalid values are only warnings. Other units of this machine may have some too.
    assert "raftkv.service" not in analyze("verify", unit)


def test_the_sandbox_is_tight(unit: Path) -> None:
    """The threshold is in tenths. A service without a sandbox has an exposure of 9.6."""
    analyze("security", "--offline=true", "--threshold=20", unit)


def test_the_member_outlives_the_oom_kill_of_its_verifier() -> None:
    assert directive("OOMPolicy") == ["continue"]


def test_history_is_compacted_and_the_data_is_where_the_member_may_write(tmp_path: Path) -> None:
    config = parse(command(prepare(tmp_path, "n1=10.0.0.1") / "members/n1")[1:], variables())
    assert (config.auto_compaction_mode, config.auto_compaction_retention) == ("periodic", "1h")
    assert Path(config.data_dir) == Path("/var/lib", *directive("StateDirectory"))


@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
def test_three_members_notify_serve_and_stop_within_the_filters(tmp_path: Path) -> None:
    assert directive("Type") == ["notify"]
    folders = prepare(tmp_path / "folders", on_loopback("n1", "n2", "n3", host="localhost"))
    trace = tmp_path / "trace"
    members, managers = [], []
    with contextlib.ExitStack() as stack:
        for number in (1, 2, 3):
            address = f"raftkv-{uuid.uuid4().hex}"
            managers.append(stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)))
            managers[-1].bind(f"\0{address}")
            managers[-1].settimeout(START_SECONDS)
            environment = variables() | {"RAFTKV_DATA_DIR": f"{tmp_path}/n{number}", "NOTIFY_SOCKET": f"@{address}"}
            # With -D, the member remains the child of this process.
            tracer = ["strace", "-D", "-f", "-o", str(trace)] if number == 1 else []
            log = stack.enter_context((tmp_path / f"n{number}.log").open("wb"))
            member = spawn([*tracer, *command(folders / f"members/n{number}")], environment, log)
            stack.callback(member.wait)
            stack.callback(member.kill)
            members.append(member)
        for manager in managers:
            while not manager.recv(4096).startswith(b"READY=1\n"):
                pass
            # An unread queue would block the member's later notifications.
            manager.close()
        with Client(credentials=folders / "users/root", timeout=CALL_SECONDS) as client:
            assert sorted(member.name for member in client.admin.members(linearizable=True)) == ["n1", "n2", "n3"]
            until(lambda: client.put("key", "value"), "a write succeeds")
            assert client.get("key").value == b"value"
            client.admin.defragment()
        for member in members:
            member.send_signal(signal.SIGTERM)
            assert member.wait(START_SECONDS) == 0
    traced = trace.read_text()
    calls = set(re.findall(r"^\d+ +(\w+)\(", traced, re.MULTILINE))
    assert {"fdatasync", "listen"} <= calls
    # strace shows calls that are newer than itself as numbers.
    assert {call for call in calls - allowed_calls() if not call.startswith("syscall_")} == set()
    assert set(re.findall(r" socket(?:pair)?\((AF_\w+)", traced)) <= set(
        directive("RestrictAddressFamilies")[0].split()
    )
