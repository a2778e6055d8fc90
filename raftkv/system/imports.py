"""Saves the garbage collector's work while a program imports its modules."""

import contextlib
import gc
from collections.abc import Iterator


@contextlib.contextmanager
def exempt_from_collection() -> Iterator[None]:
    """Run no garbage collection in the block, and exempt all objects that exist at its end from later ones.

    Imports create many objects and hardly any garbage. This affects the whole process, so libraries must not use it.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
