"""Profiles of members, with Linux's perf."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from raftkv.testing import MemberGroup


@contextlib.contextmanager
def recording(group: MemberGroup, directory: Path | None, name: str) -> Iterator[None]:
    """Run `perf record` on all members during the block, into NAME.perf. Without a directory, do nothing."""
    if directory is None:
        yield
        return
    directory.mkdir(parents=True, exist_ok=True)
    processes = ",".join(str(member.pid) for member in group.members)
    flags = ["--quiet", "--event=cpu-clock", "--freq=999", f"--pid={processes}", f"--output={directory / name}.perf"]
    # perf records while the shell runs, which prints a line and ends with its input.
    command = ["perf", "record", *flags, "--", "sh", "-c", "echo; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as perf:
        assert perf.stdout is not None
        perf.stdout.readline()
        yield
