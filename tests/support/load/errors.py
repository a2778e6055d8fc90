"""The error of all load generators."""


class CheckFailed(Exception):
    """A response was missing or wrong, so the run does not count."""
