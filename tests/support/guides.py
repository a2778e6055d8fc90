"""Types the commands of a page of the documentation into bash."""

import contextlib
import os
import random
import re
import signal
import socket
import subprocess
from pathlib import Path

from tests.support.paths import ROOT

BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
ENDED = "the command has ended"


def commands(page: str, section: str = "") -> list[tuple[str, str | None]]:
    """Return the commands of a page, or of its section with this `##` heading, with the output that the page shows."""
    text = (ROOT / "docs" / page).read_text()
    if section:
        text = text.split(f"\n## {section}\n")[1].partition("\n## ")[0]
    found: list[tuple[str, str | None]] = []
    for kind, block in BLOCK.findall(text):
        assert kind in ("sh", "console"), f"this block would not be run:\n{block}"
        if kind == "sh":
            found.append((block, None))
        else:
            found += [part.partition("\n")[::2] for part in f"\n{block.rstrip()}".split("\n$ ")[1:]]
    return found


def free_port_prefix() -> str:
    """Return three digits to replace the 237 in the pages' ports, 23700 to 23711, so that all of them are free."""
    # These ports are below the ephemeral ones. The order is not seeded, because concurrent runs need different ports.
    for prefix in random.SystemRandom().sample(range(130, 220), 90):
        with contextlib.suppress(OSError):
            for offset in range(12):
                socket.create_server(("127.0.0.1", prefix * 100 + offset)).close()
            return str(prefix)
    raise AssertionError("no twelve consecutive ports are free")


class Shell:
    """One session of bash, in which free ports replace those of the pages."""

    def __init__(self, directory: Path, variables: dict[str, str]) -> None:
        self.port_prefix = free_port_prefix()
        self._process = subprocess.Popen(
            ["bash"],
            cwd=directory,
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b237(?=\d\d\b)", self.port_prefix, text)

    def run(self, command: str) -> str:
        """Run a command, and return its output. It fails if its last part does."""
        command = self.with_free_ports(command)
        assert self._process.stdin
        assert self._process.stdout
        print("$", command)
        self._process.stdin.write(f'{command}\necho "{ENDED} $?"\n')
        self._process.stdin.flush()
        output = ""
        while ENDED not in (line := self._process.stdout.readline()):
            assert line, f"bash has exited:\n{output}"
            output += line
        print(output, end="")
        assert line == f"{ENDED} 0\n", output + line
        return output.rstrip("\n")

    def close(self) -> None:
        with self._process:
            os.killpg(self._process.pid, signal.SIGKILL)
