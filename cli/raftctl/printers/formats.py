"""The printer of each value of --write-out."""

import importlib
from collections.abc import Callable

from raftctl.printers import Printer


def make_printer(form: str, *, value_only: bool = False, **options: object) -> Printer:
    """Return the printer of an output format. Only its own module is imported. `options`: those of its class."""
    module = importlib.import_module(f"raftctl.printers.{form}")
    kind: Callable[..., Printer] = getattr(module, f"{form.title()}Printer")
    return kind(value_only=value_only and form != "yaml", **options)
