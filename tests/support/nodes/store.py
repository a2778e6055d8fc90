"""The three members of raftkv in which the cluster stores its own state."""

import json
import sys
from pathlib import Path

from tests.support.machines import Network
from tests.support.paths import PYTHONPATH

_HOSTS = {f"store-{number}": f"127.0.0.{number}" for number in (1, 2, 3)}
ENDPOINTS = ",".join(f"{host}:2379" for host in _HOSTS.values())
PYTHON = ("env", f"PYTHONPATH={PYTHONPATH}", sys.executable)
"""The command of a Python that imports the form of raftkv under test, and the tests."""
_SUPERVISOR = 'file=$1; shift; while :; do "$@" & echo $! >"$file"; wait; sleep 2; done'


class Store:
    """Members that restart two seconds after they have exited."""

    def __init__(self, network: Network) -> None:
        self._network = network

    def _path(self, name: str) -> Path:
        return self._network.storage / name

    def commands(self) -> dict[str, list[str]]:
        """Return the command that runs each member."""
        members = ",".join(f"{name}=http://{host}:2380" for name, host in _HOSTS.items())
        return {
            name: [
                *("sh", "-c", _SUPERVISOR, "sh", f"{self._path(name)}.pid", *PYTHON, "-m", "raftkv"),
                *(f"--name={name}", f"--data-dir={self._path(name)}", f"--initial-cluster={members}"),
                *(f"--{flag}-urls=http://{host}:2379" for flag in ("listen-client", "advertise-client")),
                *(f"--{flag}-urls=http://{host}:2380" for flag in ("listen-peer", "initial-advertise-peer")),
            ]
            for name, host in _HOSTS.items()
        }

    def raftctl(self, *arguments: str) -> str:
        """Run raftctl on all members, and return its output. It waits for members that are starting."""
        timeouts = "--dial-timeout=2m", "--command-timeout=2m"
        return self._network.run(*PYTHON, "-m", "raftctl", f"--endpoints={ENDPOINTS}", *timeouts, *arguments)

    def kill_leader(self) -> int:
        """Wait until all members are healthy, and kill the leader with SIGKILL. Return its term."""
        self.raftctl("endpoint", "health")
        statuses = [each["Status"] for each in json.loads(self.raftctl("endpoint", "status", "--write-out=json"))]
        newest = max(statuses, key=lambda status: (status["raftTerm"], status.get("leader", 0)))
        name = list(_HOSTS)[[status["header"]["member_id"] for status in statuses].index(newest["leader"])]
        self._network.run("sh", "-c", 'kill -KILL "$(cat "$0")"', f"{self._path(name)}.pid")
        return int(newest["raftTerm"])
