"""`raftkv.testing.Cluster` as the scenarios need it: with its whole log, and optionally on mounted file systems."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from raftkv.testing import MemberProcess
from tests.integration.partition.disks import Ext4, Small
from tests.support import secrets
from tests.support.paths import ROOT
from tests.support.programs.forking import ForkingCluster

WHOLE_LOG = ("--snapshot-count", "10000000", "--snapshot-catchup-entries", "5")
"""A --snapshot-count that is never reached, because the checks replay the log from its beginning."""
KEPT = ROOT / "build" / "partition"
"""Directory for the evidence of violations."""


@contextlib.contextmanager
def in_background(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Run `work` in a thread until the end of the block, which sets the event."""
    done = threading.Event()
    thread = threading.Thread(target=work, args=(done,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class FaultyCluster(ForkingCluster):
    """A cluster that has not started yet.

    It uses namespaces unless they are not permitted, `proxies` is set, or RAFTKV_PARTITION=proxies.
    RAFTKV_PARTITION_SEED is the seed for faults of messages. By default, only soak tests get a new one in each run.
    """

    def __init__(self, directory: Path, size: int, *, proxies: bool) -> None:
        self.ext4: Ext4 | None = None
        self.small: Small | None = None
        self.methods_used: list[str] = []
        """The methods that were used for faults that can be caused in several ways."""
        seed = os.environ.get("RAFTKV_PARTITION_SEED")
        options: dict[str, Any] = {
            "flags": WHOLE_LOG,
            "directory": directory,
            "seed": int(seed) if seed else None,
            "start": False,
        }
        if not proxies and os.environ.get("RAFTKV_PARTITION") != "proxies":
            with contextlib.suppress(OSError):
                super().__init__(size, network="namespaces", **options)
                return
            self.methods_used.append("namespaces are not permitted")
        super().__init__(size, **options)

    def count(self, fate: str) -> int:
        """Return the number of messages of all kinds that a fault has affected."""
        return sum(count for (happened, _), count in self.message_counts.items() if happened == fate)

    def describe(self) -> str:
        """Return how the faults were caused."""
        parts = [self.network, *self.methods_used]
        if self.network == "proxies" and self.count("duplicated"):
            affected = ", ".join(f"{self.count(fate)} {fate}" for fate in ("duplicated", "late", "overtaken", "lost"))
            parts.append(f"seed {self.seed}: {affected}")
        return "; ".join(parts)

    def reconnect(self) -> None:
        """Undo all cuts. Unlike `heal`, this leaves the second fault in effect."""
        for fault in self.faults:
            if fault.kind in ("cut", "isolate", "partition"):
                fault.undo()

    def move_disk(self, member: MemberProcess, place: Path) -> None:
        """Change the data directory of a member that has not started yet."""
        member.set_flag("--data-dir", str(place / member.name))

    def cut_power(self) -> None:
        """Cut the power of all members at once. Data that was not synced is lost."""
        assert self.ext4 is not None
        for member in self.members:
            member.signal(signal.SIGSTOP)
        for member in self.members:
            member.pause()
        self.note("power cut")
        left = self.ext4.copy()
        for member in self.members:
            self.kill(member)
        self.ext4.replace(left)

    def stop(self) -> None:
        """Stop all members. None may have stopped by itself (I24)."""
        ended = [member for member in self.members if not member.running()]
        assert not ended, f"I24: members stopped by themselves: {ended}"
        super().stop()

    def close(self) -> None:
        """Remove all processes, mounts, namespaces, firewall rules and proxies."""
        with contextlib.ExitStack() as stack:
            for disk in (self.ext4, self.small):
                if disk is not None:
                    stack.callback(disk.close)
            super().close()
        for log in self.directory.glob("*.log"):
            secrets.search(log.name, log.read_text(errors="replace"))


@contextlib.contextmanager
def faulty_cluster(
    directory: Path, size: int, prepare: Callable[[FaultyCluster], object] = lambda _: None, *, proxies: bool = False
) -> Iterator[FaultyCluster]:
    """Run a cluster, and remove everything at the end. `prepare` is called before it starts."""
    with clean_up_on_sigterm(), FaultyCluster(directory, size, proxies=proxies) as cluster:
        prepare(cluster)
        cluster.start()
        yield cluster


@contextlib.contextmanager
def clean_up_on_sigterm() -> Iterator[None]:
    """Clean up after SIGTERM as after Ctrl-C."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt("SIGTERM")

    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
