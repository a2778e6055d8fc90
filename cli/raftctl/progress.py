"""Progress bars for calls that report no progress themselves. A bar is erased when its call ends."""

import contextlib
from collections.abc import Iterator, Sequence

from raftkv.system.progress_bars import progress_bars


@contextlib.contextmanager
def waiting(doing: str) -> Iterator[None]:
    """Show an activity and the elapsed time until the block ends."""
    with progress_bars(transient=True) as bars:
        bars.show(doing)
        yield


@contextlib.contextmanager
def at(doing: str, endpoint: str, endpoints: Sequence[str]) -> Iterator[None]:
    """Show which of several endpoints an activity has reached, until the block ends."""
    done = endpoints.index(endpoint)
    with progress_bars(transient=True) as bars:
        bars.show(doing, done, len(endpoints), f"{done + 1} of {len(endpoints)}: {endpoint}")
        yield
