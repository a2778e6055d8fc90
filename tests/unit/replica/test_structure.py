"""The rules of docs/decisions/0019 that import contracts cannot express."""

import ast
import dataclasses
import re
from pathlib import Path

import raftkv.replica
from raftkv.replica.api import ReplicaApi

ROOT = Path(__file__).parents[3] / "raftkv"
MODULES = sorted(path for path in (ROOT / "replica").glob("*.py") if path.stem != "__init__")


def test_the_map_names_every_module() -> None:
    named = set(re.findall(r"\w+", raftkv.replica.__doc__ or ""))
    assert [path.stem for path in MODULES if path.stem not in named] == []


def test_the_services_see_at_most_a_dozen_names() -> None:
    assert len(dataclasses.fields(ReplicaApi)) <= 12


def test_no_part_receives_all_ports_or_options() -> None:
    assert [path.stem for path in MODULES if "replica.environment import" in path.read_text()] == ["replica", "wiring"]


def test_no_object_assigns_an_attribute_of_a_collaborator() -> None:
    """A collaborator is an argument of a constructor, or what an attribute of the object holds."""
    found = []
    for package in ("replica", "server", "store/lease", "store/watch", "transport/peer"):
        for path in (ROOT / package).rglob("*.py"):
            for function in ast.walk(ast.parse(path.read_text())):
                if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                    found += [f"{package}/{path.name}: {target}" for target in foreign_targets(function)]
    assert found == []


def foreign_targets(function: ast.FunctionDef | ast.AsyncFunctionDef) -> list[str]:
    arguments = {one.arg for one in (*function.args.args[1:], *function.args.kwonlyargs)}
    given = arguments if function.name == "__init__" else set()
    return [
        ast.unparse(node)
        for node in ast.walk(function)
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and (re.fullmatch(r"self(\.\w+)+", owner := ast.unparse(node.value)) or owner in given)
    ]
