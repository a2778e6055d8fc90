"""Lets a fault wait for a moment in a run, such as an election or a vote."""

from collections.abc import Callable


class Trigger[T]:
    """A hook for one kind of event, with at most one callback at a time."""

    def __init__(self) -> None:
        self._callback: Callable[[T], None] | None = None

    def arm(self, callback: Callable[[T], None]) -> None:
        """Call `callback` from now on, instead of any earlier one."""
        self._callback = callback

    def disarm(self) -> None:
        """Call nothing from now on."""
        self._callback = None

    def is_armed_with(self, callback: Callable[[T], None]) -> bool:
        """Return whether `callback` is the current one."""
        return self._callback is callback

    def fire(self, value: T) -> None:
        """Pass `value` to the callback, if there is one."""
        if self._callback is not None:
            self._callback(value)
