"""Time passes between the runs of a script, but not for a holder that waits for its member.

Guarantees: lease-expiry.
"""

import os
import re
import signal
import time
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.integration.embed.observing import application, member, member_pids, supervisor_pid, wait_until_ended
from tests.support.paths import ROOT
from tests.support.programs.processes import START_SECONDS

TTL = 4
LATENESS_SECONDS = 1.5
"""A deadline is rounded up to a whole second, and the end of a run is known to a fraction of one."""
CRON = re.search(r"## Scripts.*?```python\n(.*?)```", (ROOT / "docs/embed.md").read_text(), re.DOTALL)[1]
CRASH = f"""
import os, pathlib
def send_report():
    client.put("session", "", ttl={TTL})
    client.put("long", "", ttl=3600)
    registration = client.register("services/mail", "", ttl={TTL})
    if os.environ["KILL_MEMBER"]:
        os.kill(int(pathlib.Path("a/embed/supervisor").read_text()), 9)
    os.kill(os.getpid(), 9)
"""
CHECK = """
def send_report():
    assert client.get("session") is None and client.get("long")
    assert client.get("services/mail") is None
    raise SystemExit(42)
"""
WRONG_CLOCKS = {
    "wall": "import time; real = time.time; time.time = lambda: real() + 1e6",
    "boot": """
import time
from raftkv.system import files
files.boot_id, real = lambda: b"another boot ID.", time.clock_gettime
time.clock_gettime = lambda clock: real(clock) + 1e6 * (clock == time.CLOCK_BOOTTIME)
""",
}


def run_script(root: Path, job: str, **variables: str) -> int:
    script = CRON.replace("/var/lib/shop/raftkv", str(root / "a")).replace("ttl=30", f"ttl={TTL}")
    with application(root, "-c", job + script, **variables) as process:
        status = process.wait(START_SECONDS)
    wait_until_ended(root / "a")
    return status


@pytest.mark.parametrize(
    "kill_member", [pytest.param("", marks=pytest.mark.soak), "yes"], ids=["alone", "with its member"]
)
def test_the_next_run_gets_the_lock_of_a_script_that_was_killed(root: Path, kill_member: str) -> None:
    assert run_script(root, CRASH, KILL_MEMBER=kill_member) == -signal.SIGKILL
    time.sleep(TTL + LATENESS_SECONDS)
    assert run_script(root, CHECK) == 42


def test_history_is_compacted_between_runs(root: Path, forking: None) -> None:
    # With these ticks, a run ends before the first one on a slow machine too.
    flags = ["--auto-compaction-retention=5s", "--heartbeat-interval=5000", "--election-timeout=50000"]
    with member(root / "a", flags=flags) as client:
        client.put("key", "old")
        client.put("key", "new")
    time.sleep(7)
    with member(root / "a", flags=flags) as client:
        client.put("key", "after the compaction in the log")
        with pytest.raises(errors.Compacted):
            client.get("key", revision=2)


@pytest.mark.parametrize("clock", WRONG_CLOCKS)
def test_neither_the_wall_clock_nor_that_of_another_boot_ends_a_lease(root: Path, forking: None, clock: str) -> None:
    with member(root / "a") as client:
        client.put("long", "", ttl=3600)
    for path in (root / "a").rglob("*"):
        os.utime(path, (0, 0))
    # The supervisor and the member import this too.
    (root / "site").mkdir()
    (root / "site/sitecustomize.py").write_text(WRONG_CLOCKS[clock])
    path = os.pathsep.join(filter(None, (str(root / "site"), os.getenv("PYTHONPATH"), str(ROOT))))
    job = "def send_report(): raise SystemExit(42 if client.get('long') else 1)\n"
    assert run_script(root, job, PYTHONPATH=path) == 42


def test_stopped_time_does_not_count_while_a_process_is_attached(root: Path, forking: None) -> None:
    data = root / "a"
    with member(data) as client, client.lock("job", ttl=60) as held:
        supervisor = supervisor_pid(data)
        os.kill(supervisor, signal.SIGSTOP)
        client.put("session", "", ttl=TTL)
        os.kill(member_pids(data)[-1], signal.SIGKILL)
        time.sleep(TTL + LATENESS_SECONDS)
        os.kill(supervisor, signal.SIGKILL)
        with member(data) as newcomer:
            assert newcomer.get("session")
        until(lambda: "timers resume after 0.0 s" in RunDirectory.of(data).log.read_text(), "the timers resume")
        held.lease.renew()
        until(lambda: client.get("session") is None, "the key has expired")
