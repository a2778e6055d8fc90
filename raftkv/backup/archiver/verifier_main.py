"""The program that verifies an archive for a leader. `verifier_process` starts and supervises it.

Its arguments are URL TIMELINE INDEX DIRECTORY BYTES_PER_SECOND. If it fails, its last line of output says why.
"""

import sys
import threading
import time
from collections.abc import Sequence

from raftkv.backup.archive import ArchiveError, BlockDecoder, Bucket, Catalog, open_bucket
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.exporting import scratch_directory
from raftkv.backup.archive.verifying import Verification
from raftkv.backup.archiver.scrubber import REQUEST_BYTES
from raftkv.system import processes
from raftkv.system.byte_rate import ByteRate
from raftkv.system.disk import OsDisk

NO_VERDICT, FAILED_VERDICT = 3, 4
"""Exit statuses. Python itself uses 1 and 2."""
PROMPT_CPU_SECONDS = 0.25
"""Processor time before the priority is lowered. On a busy machine, even a tiny store would otherwise take minutes."""


class PacedBucket:
    """A `Bucket` that pauses after each object that it reads, to limit the average rate."""

    def __init__(self, bucket: Bucket, bytes_per_second: float) -> None:
        self.url = bucket.url
        self._bucket = bucket
        self._rate = ByteRate(bytes_per_second, time.monotonic)

    def put(self, name: str, data: bytes) -> None:
        self._bucket.put(name, data)

    def get(self, name: str) -> bytes:
        data = self._bucket.get(name)
        # `time.sleep` fails with EINVAL under libfaketime, which the member may pass on in a test of wrong clocks.
        threading.Event().wait(self._rate.pause_after(max(len(data), REQUEST_BYTES)))
        return data

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        return self._bucket.list(prefix, after)

    def delete(self, names: Sequence[str]) -> None:
        self._bucket.delete(names)


def main(arguments: Sequence[str]) -> int:
    """Run one verification, which records its verdict in the archive. Return the exit status."""
    url, timeline, since, directory, bytes_per_second = arguments
    try:
        bucket = PacedBucket(open_bucket(url), float(bytes_per_second))
        processes.lower_priority_after(PROMPT_CPU_SECONDS)
        objects = Catalog.read(bucket, timeline).timeline(timeline)
        with scratch_directory(directory) as scratch:
            verification = Verification(bucket, BlockDecoder(), objects, OsDisk("verification"), scratch)
            verification.run(int(since), time.time_ns() // 1000)
    except ArchiveError as error:
        sys.stderr.write(f"{error}\n")
        return FAILED_VERDICT if isinstance(error, Damaged) else NO_VERDICT
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
