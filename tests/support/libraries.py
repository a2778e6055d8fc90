"""Lets a test run as if an optional library were not installed."""

import re
import sys
from pathlib import Path


def uninstall(monkeypatch, library, user):
    """Make the module `library` fail to import, also for the module `user`, whose lazy import may be resolved."""
    monkeypatch.setitem(sys.modules, library, None)
    (statement,) = re.findall(rf"(?m)^lazy (?:from|import) {re.escape(library)}\b.*", Path(user.__file__).read_text())
    names = {}
    exec(statement, names)
    for name in names.keys() - {"__builtins__"}:
        monkeypatch.setitem(vars(user), name, names[name])
