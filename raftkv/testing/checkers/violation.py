"""The error that every checker raises."""


class Violation(Exception):
    """A guarantee was broken. The message begins with its number in `raftkv.simulation.invariants`."""
