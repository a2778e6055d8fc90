"""A replacement for worker threads that tests control."""

import asyncio
from collections.abc import Callable


class Thread:
    """Replaces a thread: runs work immediately, or when the test calls `resume`."""

    def __init__(self) -> None:
        self.held = False
        self.waiting: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []

    def run(self, work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        self.waiting.append((work, done))
        if not self.held:
            self.resume()

    def resume(self) -> None:
        """Run the waiting work."""
        self.held = False
        while self.waiting:
            work, done = self.waiting.pop(0)
            error: BaseException | None = None
            try:
                work()
            except Exception as raised:
                error = raised
            asyncio.get_running_loop().call_soon(done, error)
