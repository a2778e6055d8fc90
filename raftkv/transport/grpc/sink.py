"""Where a streaming call writes its responses, whichever protocol carries them."""

from typing import Protocol


class Sink(Protocol):
    """Takes length-prefixed messages, because watches encode them once for all streams. HTTP/2's `Stream` is one.

    As with `asyncio.StreamWriter`, a write never waits. If it leaves the sink congested, one task must `drain` it.
    """

    @property
    def congested(self) -> bool:
        """Whether earlier data has not been sent."""

    def available_window(self) -> int:
        """Return how many bytes the next write should have; 0 while the sink is congested."""

    def write(self, body: bytes) -> None:
        """Send data, or keep it until it can be sent."""

    async def drain(self, max_bytes: int) -> None:
        """Wait until at most `max_bytes` are unsent.

        Raises:
            Disconnected: the client has disconnected.
            StatusError: the data cannot be sent, and the call must end.
        """
