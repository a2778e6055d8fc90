"""Everything that differs between Linux, macOS and Windows.

The client imports this module, so it must stay cheap to import.
"""

import os
import sys
from collections.abc import Callable


def _nothing() -> None:
    pass


def register_at_fork(
    *,
    before: Callable[[], object] = _nothing,
    after_in_parent: Callable[[], object] = _nothing,
    after_in_child: Callable[[], object] = _nothing,
) -> None:
    """Call functions around each fork, like `os.register_at_fork`. Do nothing on Windows, which has no fork."""
    if sys.platform != "win32":
        os.register_at_fork(before=before, after_in_parent=after_in_parent, after_in_child=after_in_child)
