"""A simulated disk that records what is done to it."""

from collections.abc import Callable

from raftkv.simulation.world.disk import FaultyDisk


class RecordingDisk(FaultyDisk):
    """Nothing is cached, so every read of a value is an operation."""

    def __init__(self, seed: int = 0) -> None:
        super().__init__(seed)
        self.cold = 1.0
        self.operations: list[str] = []
        self.before: Callable[[str], None] = lambda operation: None
        """Is called before each operation, and can do what another thread would do at that moment."""

    def perform(self, operation: str, path: str, half: Callable[[], None] = lambda: None) -> None:
        self.before(operation)
        self.operations.append(operation)
        super().perform(operation, path, half)
