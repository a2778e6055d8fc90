"""The three members of raftkv in which the cluster stores its own state."""

import json
import sys
from pathlib import Path
from typing import Any

from raftkv.testing import until
from tests.support.machines import Network
from tests.support.paths import PYTHONPATH
from tests.support.programs.control_plane import STORE_FLAGS
from tests.support.programs.processes import START_SECONDS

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
                *STORE_FLAGS,
            ]
            for name, host in _HOSTS.items()
        }

    def raftctl(self, *arguments: str) -> Any:
        """Repeat a command of raftctl on all members until it succeeds, and return its output as JSON."""
        command = (*PYTHON, "-m", "raftctl", f"--endpoints={ENDPOINTS}", "--write-out=json", *arguments)

        def output() -> str | None:
            done = self._network.attempt(*command)
            return done.stdout if done.returncode == 0 else None

        return json.loads(until(output, f"raftctl {' '.join(arguments)} succeeds", START_SECONDS, pause=1))

    def leader(self) -> tuple[str, int]:
        """Wait until all members are healthy. Return the name of the leader, and its term."""
        self.raftctl("endpoint", "health")
        statuses = [each["Status"] for each in self.raftctl("endpoint", "status")]
        leading = (
            (name, status["raftTerm"])
            for name, status in zip(_HOSTS, statuses, strict=True)
            if status.get("leader") == status["header"]["member_id"]
        )
        return max(leading, key=lambda pair: pair[1], default=None) or self.leader()

    def kill(self, name: str) -> None:
        """Kill a member with SIGKILL."""
        self._network.run("sh", "-c", 'kill -KILL "$(cat "$0")"', f"{self._path(name)}.pid")
