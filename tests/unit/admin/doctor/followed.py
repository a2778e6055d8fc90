"""Finds the tests that follow the doctor's remedies on real members, by reading their source."""

import ast
import functools
import itertools
import re

from raftkv.admin.doctor.remedies import Remedy
from tests.support.paths import ROOT

_TABLE = (ROOT / "docs/runbook.md").read_text().split("| subject | codes |\n")[1].split("\n\n")[0]
CODES = set(re.findall(r"`([a-z-]+)`", _TABLE))
"""The codes of the findings that the runbook lists."""


def followed_in(source: str) -> set[tuple[str, Remedy]]:
    """Return the code and the remedy of each call of `advised` in a test.

    An argument that is a variable stands for the codes or remedies in the test's decorators.
    """
    found: set[tuple[str, Remedy]] = set()
    for test in ast.parse(source).body:
        if not (isinstance(test, ast.FunctionDef) and test.name.startswith("test_")):
            continue
        for call in ast.walk(test):
            if isinstance(call, ast.Call) and ast.unparse(call.func) == "advised":
                given = (test.decorator_list if isinstance(one, ast.Name) else [one] for one in call.args[1:])
                code, *remedies = (" ".join(map(ast.unparse, nodes)) for nodes in given)
                codes = CODES.intersection(re.findall(r"'([a-z-]+)'", code))
                names = re.findall(r"Remedy\.(\w+)", " ".join(remedies))
                found.update(itertools.product(codes, (Remedy[name] for name in names)))
    return found


@functools.cache
def followed() -> set[tuple[str, Remedy]]:
    """Return each code with each of its remedies that a test follows."""
    sources = (path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    return {pair for source in sources if "advised(" in source for pair in followed_in(source)}
