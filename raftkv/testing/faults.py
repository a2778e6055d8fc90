"""The handle of a fault."""

import asyncio
import threading
from typing import Self

from raftkv.testing.links import Undo
from raftkv.testing.process import MemberProcess


class ActiveFault:
    """A fault that is in effect until `undo()`, the end of its `with` or `async with` block, or `Cluster.heal()`."""

    def __init__(self, kind: str, details: str, undo: Undo, member: MemberProcess | None = None) -> None:
        """Create the handle of a fault that is already in effect.

        Args:
            kind: the name of the method of `Cluster` that caused the fault.
            details: the text that follows the kind in the fault's description.
            undo: ends the fault.
            member: the affected member, if there is exactly one.
        """
        self.kind = kind
        """Name of the method of `Cluster` that caused the fault, such as `kill`."""
        self.active = True
        self._details = details
        self._undo = undo
        self._member = member
        self._lock = threading.Lock()

    def __repr__(self) -> str:
        return f"{self.kind.replace('_', ' ')} {self._details}".strip()

    @property
    def member(self) -> MemberProcess:
        """The affected member.

        Raises:
            AttributeError: the fault does not belong to a single member.
        """
        if self._member is None:
            raise AttributeError(f"the fault '{self}' does not belong to a single member")
        return self._member

    def affects(self, member: MemberProcess) -> bool:
        """Return whether this is a fault of that member alone."""
        return self._member is member

    def undo(self) -> None:
        """End this fault and leave all others in effect. Does nothing if it has already ended."""
        with self._lock:
            if self.active:
                self._undo()
                self.active = False

    def dismiss(self) -> None:
        """Mark this fault as ended without undoing it, because something else has ended it."""
        self.active = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.undo()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self.undo)
