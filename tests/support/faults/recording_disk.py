"""A simulated disk that records what is done to it."""

from collections.abc import Callable
from typing import Any

from raftkv.simulation.world.disk import FaultyDisk, FaultyFile


class _RecordingFile:
    def __init__(self, file: FaultyFile, read_sizes: list[int]) -> None:
        self._file = file
        self._read_sizes = read_sizes

    def read(self, offset: int, length: int) -> bytes:
        self._read_sizes.append(length)
        return self._file.read(offset, length)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


class RecordingDisk(FaultyDisk):
    """Nothing is cached, so every read of a value is an operation."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__(seed)
        self.cold = 1.0
        self.operations: list[str] = []
        self.read_sizes: list[int] = []
        """The size of each read from a file that was created here (bytes)."""
        self.before: Callable[[str], None] = lambda operation: None
        """Is called before each operation, and can do what another thread would do at that moment."""

    def create(self, path: str, size: int) -> Any:
        return _RecordingFile(super().create(path, size), self.read_sizes)

    def perform(self, operation: str, path: str, half: Callable[[], None] = lambda: None) -> None:
        self.before(operation)
        self.operations.append(operation)
        super().perform(operation, path, half)
