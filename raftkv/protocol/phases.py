"""The progress of a call, which travels with it from its connection to the state machine."""


class Phases:
    """The times at which a call has reached each phase (loop time, seconds); 0: it has not."""

    def __init__(self) -> None:
        self.arrived = 0.0
        self.submitted = 0.0
        """When the leader got its proposal."""
        self.applying = 0.0
        """When this member began to apply the batch with its proposal."""
