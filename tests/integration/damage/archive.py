"""Collects committed entries before the members compact them away, because the checks replay the whole log."""

import contextlib
import threading
from collections.abc import Sequence
from typing import Self

from raftkv.store.wal import LoggedEntry, RefusedLog, Wal
from raftkv.system.disk import OsDisk
from raftkv.testing import MemberProcess
from raftkv.testing.checkers.violation import Violation

READ_SECONDS = 1.0


class Archive:
    """Reads the logs of all members regularly, inside its `with` block."""

    def __init__(self, members: Sequence[MemberProcess]) -> None:
        self.entries: dict[int, LoggedEntry] = {}
        self._members = members
        self._conflicts: list[str] = []
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        if self._conflicts:
            raise Violation(self._conflicts[0])

    def _run(self) -> None:
        while not self._stopping.wait(READ_SECONDS):
            for member in self._members:
                # A log may be damaged, or change while it is read.
                with contextlib.suppress(OSError, RefusedLog):
                    self._read(member)

    def _read(self, member: MemberProcess) -> None:
        wal, contents = Wal.open(OsDisk(), str(member.data / "member/wal"))
        wal.close()
        for entry in contents.entries:
            if (
                entry.index <= contents.hard_state.commit
                and (known := self.entries.setdefault(entry.index, entry)) != entry
            ):
                self._conflicts.append(f"I3: {member} has committed {entry}, and another member {known}")
