"""Builds and runs `storage_client`, the load generator of the storage workload, which uses etcd's Go client."""

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path

from scripts.go import GoError
from tests.support.load.errors import CheckFailed
from tests.support.load.tls import certificates, uses_tls
from tests.support.programs.etcd_build import build_program

SOURCES = Path(__file__).with_name("storage_client")
FLAGS = (f"--quota-backend-bytes={32 * 2**30}",)
"""The flags that a member needs for this workload, which exceeds the default quota."""

type Figures = dict[str, float]
"""The results of a step. Each name includes its unit."""


def compaction_period(seconds: float) -> float:
    """Return the seconds between compactions for updates of this duration: a quarter of it, from 1 to 10.

    A shorter period would cancel a watcher that is only briefly delayed.
    """
    return min(max(seconds / 4, 1.0), 10.0)


def missing(sources: Path = SOURCES) -> str:
    """Return why the program cannot be built, or an empty string."""
    try:
        build_program(sources)
    except GoError as error:
        return f"cannot build {sources}: {error}"
    return ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GoClient:
    """The client of one cluster. It keeps the versions that it has written in `directory`, and its backups."""

    directory: Path
    keys: int
    value_bytes: int = 3000
    """Mean size of a value. Sizes range from 0.5 to 1.5 times this."""

    def run(self, endpoint: str, step: str, seconds: float = 40.0, compact_seconds: float = 10.0) -> Figures:
        """Run a step on the member with this URL. `seconds` and `compact_seconds` are `-duration` and `-compact-every`.

        Raises:
            CheckFailed: a request failed, or a response or an event was missing or wrong.
        """
        flags = {"endpoint": endpoint, "keys": self.keys, "value-bytes": self.value_bytes}
        flags |= {"duration": f"{seconds:f}s", "compact-every": f"{compact_seconds:f}s"}
        flags |= {"state": self.directory / "versions", "backup-dir": self.directory}
        if uses_tls(endpoint):
            flags["cacert"] = certificates() / "ca.crt"
        command = [str(build_program(SOURCES)), *(f"-{name}={value}" for name, value in flags.items()), step]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            reason = done.stderr.strip() or f"{step} failed with exit status {done.returncode}"
            raise CheckFailed(f"{reason}\n{done.stdout}".strip())
        figures: Figures = json.loads(done.stdout)["figures"]
        return figures
