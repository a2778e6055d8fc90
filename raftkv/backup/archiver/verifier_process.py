"""The child process in which a real member verifies its archive. A thread would compete for the interpreter lock.

The child builds a second store, on the member's disk and within the member's limit on memory. A thread of the member
watches both, and kills the child before either runs out. The child cannot do that itself, because it has the lowest
priority. Nor is the OOM killer enough: Kubernetes has it kill all processes of a container together.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import threading

from raftkv.backup.archive.errors import ArchiveError, Damaged
from raftkv.backup.archiver import verifier_main
from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.persistence.disk_space import RESERVE_BYTES
from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.system import disk, memory, processes

WATCH_SECONDS = 0.1
"""Pause between two measurements of the free disk space and memory."""
SPARE_DISK_BYTES = 6 * RESERVE_BYTES
"""Disk space that is left to the member: its reserve, and the files that both may allocate between two measurements."""
SPARE_MEMORY_BYTES = 128 << 20
"""Memory that is left to the member."""
CHILD_BYTES, KEY_BYTES = 128 << 20, 200
"""Estimated memory of the child, and of each key in its index. It only avoids starts that cannot succeed."""
_ELSEWHERE = "set --backup-verify=false and run `raftctl backup verify` on another machine"


class VerifierProcess:
    """Implements `ArchiveEnvironment.verify`, with one child at a time."""

    def __init__(
        self, source: ArchiveSource, url: str, directory: str, thread: Blocking, bytes_per_second: float
    ) -> None:
        """Prepare verifications, without starting one.

        Args:
            source: the replica, whose size predicts that of the second store.
            url: the archive, which is not encrypted.
            directory: the place for the second store. It exists only during a verification, or after a crash.
            thread: supervises the child, and does nothing else.
            bytes_per_second: the maximum rate at which the child reads the archive.
        """
        self._source = source
        self._url = url
        self._directory = directory
        self._thread = thread
        self._bytes_per_second = bytes_per_second

    async def verify(self, timeline: str, since: int) -> None:
        """Verify a timeline from the base backup at index `since`. Cancellation kills the child.

        Raises:
            Damaged: the verification has failed.
            ArchiveError: there is no verdict, for example because disk space or memory is short.
        """
        arguments = [self._url, timeline, str(since), self._directory, str(self._bytes_per_second)]
        disk_bytes, memory_bytes = self._source.size_bytes, CHILD_BYTES + KEY_BYTES * self._source.keys
        cancelled = threading.Event()

        def run() -> None:
            try:
                self._require_room(disk_bytes, memory_bytes, "skipped")
                with contextlib.suppress(FileExistsError):
                    os.mkdir(self._directory, 0o700)
                self._supervise(arguments, cancelled)
            except OSError as error:
                raise ArchiveError(f"cannot run the verification ({error}). If this persists, {_ELSEWHERE}") from error
            finally:
                shutil.rmtree(self._directory, ignore_errors=True)

        try:
            await in_thread(self._thread, run)
        finally:
            cancelled.set()

    async def wait_idle(self) -> None:
        """Wait until the last child has ended, and its store is removed."""
        await in_thread(self._thread, lambda: None)

    def _supervise(self, arguments: list[str], cancelled: threading.Event) -> None:
        # Popen closes all other descriptors, so the child holds neither the member's lock nor its sockets.
        with subprocess.Popen(
            [*processes.die_with_parent_prefix(), sys.executable, "-P", "-m", verifier_main.__name__, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
            process_group=0,
        ) as child:
            try:
                memory.prefer_as_oom_victim(child.pid)
                while not cancelled.is_set():
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        _, output = child.communicate(timeout=WATCH_SECONDS)
                        _check_exit(child.returncode, output)
                        return
                    self._require_room(0, 0, "stopped")
            finally:
                child.kill()

    def _require_room(self, disk_bytes: int, memory_bytes: int, outcome: str) -> None:
        """Raise ArchiveError unless the child can take this much more, and still leave enough to the member."""
        parent = os.path.dirname(self._directory)
        for what, free, needed in (
            (f"disk space in {parent}", disk.free_bytes(parent), disk_bytes + SPARE_DISK_BYTES),
            ("memory", memory.available_bytes(), memory_bytes + SPARE_MEMORY_BYTES),
        ):
            if free is not None and free < needed:
                raise ArchiveError(
                    f"the verification was {outcome}, because it needs {needed >> 20} MiB of free {what}, and finds "
                    f"{free >> 20} MiB: provide more, or {_ELSEWHERE}"
                )


def _check_exit(status: int, output: bytes) -> None:
    reason = output.decode(errors="replace").strip().rpartition("\n")[2]
    if status == verifier_main.FAILED_VERDICT:
        raise Damaged(reason)
    if status == verifier_main.NO_VERDICT:
        raise ArchiveError(reason)
    if status < 0:
        raise ArchiveError(
            f"the verification was killed by signal {-status}. If memory has run out, provide more, or {_ELSEWHERE}"
        )
    if status:
        raise ArchiveError(
            f"the verification has exited with status {status} ({reason}). If this persists, {_ELSEWHERE}"
        )
