"""Where a streaming call writes its responses, unless they go to an HTTP/2 stream in gRPC's format."""

from typing import Protocol


class Sink(Protocol):
    """Takes whole messages, without a prefix. The JSON gateway's `JsonResponses` is one.

    As with `asyncio.StreamWriter`, a write never waits. If it leaves the sink congested, one task must `drain` it.
    """

    @property
    def congested(self) -> bool:
        """Whether earlier data has not been sent."""

    def available_window(self) -> int:
        """Return how many bytes the next write should have; 0 while the sink is congested."""

    def write(self, messages: list[bytes], at_once: bool) -> None:
        """Keep messages for `drain`. With `at_once`, they are few and small, and may be sent now."""

    async def drain(self, max_bytes: int) -> None:
        """Wait until at most `max_bytes` are unsent.

        Raises:
            Disconnected: the client has disconnected.
            StatusError: the data cannot be sent, and the call must end.
        """
