"""A real disk whose methods tests can override."""

from typing import Any

from raftkv.system.disk import File, OsDisk


class WrappedDisk:
    """Delegates to `OsDisk`, which cannot be subclassed when it is compiled."""

    def __init__(self) -> None:
        self._disk = OsDisk()

    def create(self, path: str, size: int) -> File:
        return self._disk.create(path, size)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)
