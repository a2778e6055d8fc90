"""A wall clock that a test can set for one member, with libfaketime. `.ci/install` installs that library."""

from pathlib import Path

import pytest

from tests.support.programs.processes import Process

_LIBRARIES = [
    path
    for folder in ("lib/*", "lib", "lib64", "local/lib")
    for path in Path("/usr").glob(f"{folder}/faketime/libfaketimeMT.so.1")
]


class WrongClock:
    """The wall clock of a member, from its next start on. Its monotonic clock stays right, as on a real machine."""

    def __init__(self, member: Process, offset_seconds: int) -> None:
        if not _LIBRARIES:
            pytest.skip("needs libfaketime: install the package of that name")
        self._member = member
        self._file = member.directory / f"{member.name}.clock"
        self.set(offset_seconds)
        member.set_variable("LD_PRELOAD", str(_LIBRARIES[0]))
        member.set_variable("FAKETIME_TIMESTAMP_FILE", str(self._file))
        for switch in ("FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"):
            member.set_variable(switch, "1")
        # This workaround makes threads spin while they wait for Python's interpreter lock.
        member.set_variable("FAKETIME_FORCE_MONOTONIC_FIX", "0")

    def set(self, offset_seconds: int) -> None:
        """Put the clock ahead of the real time, or behind it. A running member sees that at its next reading."""
        unfinished = self._file.with_suffix(".new")
        unfinished.write_text(f"{offset_seconds:+d}\n")
        unfinished.replace(self._file)

    def stop_member(self) -> None:
        """Stop the member, and remove the shared memory that libfaketime leaves behind."""
        self._member.stop()
        for name in ("faketime_shm", "sem.faketime_sem"):
            Path(f"/dev/shm/{name}_{self._member.pid}").unlink(missing_ok=True)
