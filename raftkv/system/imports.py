"""Keeps the cost of imports out of a program's start."""

import contextlib
import gc
import importlib
from collections.abc import Iterable, Iterator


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


def preload(names: Iterable[str]) -> None:
    """Import modules ahead of their first use. If that fails, the first use tries again and reports the error."""
    for name in names:
        with contextlib.suppress(ImportError, OSError):
            importlib.import_module(name)
