"""The modules that docs/install.md calls public keep what was released, and examples use no others.

For a release, record the new names: `python -m tests.unit.test_public_api > tests/unit/data/public_api.txt`.
"""

import ast
import dataclasses
import importlib
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import raftkv
from tests.support.paths import ROOT

(_MODULES,) = re.findall(r"^- the modules (.*)", (ROOT / "docs/install.md").read_text(), re.MULTILINE)
PUBLIC = re.findall(r"`(raftkv[\w.]+)`", _MODULES)
RELEASED = Path(__file__).parent / "data/public_api.txt"
MESSAGES = "raftkv.pb.rpc_pb2"
"""test_proto.py compares this module with etcd's API."""


def exported(module: ModuleType) -> list[str]:
    """Return `__all__`, or else the names without an underscore that a module defines."""
    if hasattr(module, "__all__"):
        return module.__all__
    names = []
    for node in ast.parse(Path(module.__file__).with_suffix(".py").read_text()).body:
        targets = getattr(
            node, "targets", [node.name if isinstance(node, ast.TypeAlias) else getattr(node, "target", node)]
        )
        names += [getattr(target, "id", getattr(target, "name", "")) for target in targets]
    return [name for name in names if name and not name.startswith("_")]


def describe(name: str, value: object) -> Iterator[str]:
    """Yield a line for a name and for each of its members. A function has its parameters; `=` marks a default."""
    if inspect.isclass(value):
        yield name
        own = [base for base in value.__mro__ if base.__module__.startswith("raftkv.")]
        members = {key: member for base in reversed(own) for key, member in vars(base).items()}
        if dataclasses.is_dataclass(value):
            members |= dict.fromkeys(field.name for field in dataclasses.fields(value))
        for key, member in sorted(members.items()):
            if key == "__init__" or not key.startswith("_"):
                yield from describe(f"{name}.{key}", getattr(member, "__func__", member))
    elif inspect.isfunction(value):
        words = []
        for one in inspect.signature(value).parameters.values():
            prefix = {one.KEYWORD_ONLY: ":", one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind, "")
            words.append(prefix + one.name + ("" if one.default is one.empty else "="))
        yield " ".join([name, *words])
    else:
        yield name


def current() -> list[str]:
    modules = [importlib.import_module(name) for name in PUBLIC if name != MESSAGES]
    names = [(module, name) for module in modules for name in exported(module)]
    return [line for module, name in names for line in describe(f"{module.__name__}.{name}", getattr(module, name))]


def compatible(old: list[str], new: list[str]) -> bool:
    """Return whether every call that fits the parameters `old` also fits `new`."""
    before, after = ([word.rstrip("=") for word in words if word[0] not in ":*"] for words in (old, new))
    kept = all(word in new or f"{word}=" in new for word in old)
    optional = all(word in old or word[-1] == "=" or word[0] == "*" for word in new)
    return kept and optional and after[: len(before)] == before


def test_released_names_and_parameters_remain() -> None:
    now = {name: words for name, *words in map(str.split, current())}
    released = {name: words for name, *words in map(str.split, RELEASED.read_text().splitlines())}
    assert [name for name, words in released.items() if name not in now or not compatible(words, now[name])] == []
    assert [module for module in PUBLIC if not any(name.startswith(f"{module}.") for name in released)] == [MESSAGES]


def test_what_counts_as_compatible() -> None:
    assert compatible(["a", ":b"], ["a=", "c=", ":b", ":d="])
    for new in (["a"], ["a", "b"], ["b=", "a"], ["a", "b=", ":c"], ["a", "c=", "b="]):
        assert not compatible(["a", "b="], new)


def test_documentation_and_examples_import_only_public_modules() -> None:
    for path in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").glob("*.py")):
        text = path.read_text()
        modules = re.findall(r"^ *import (raft(?:kv|ctl)\.[\w.]+)", text, re.MULTILINE)
        for module, names in re.findall(r"^ *from (raft(?:kv|ctl)[\w.]*) import ([\w, ]+)", text, re.MULTILINE):
            modules += [module] if module in PUBLIC else [f"{module}.{name.strip()}" for name in names.split(",")]
        assert set(modules) <= set(PUBLIC), path


def test_the_changelog_has_one_dated_entry_for_this_version() -> None:
    headings = re.findall(r"^## (\S+) - \d{4}-\d\d-\d\d$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert headings.count(raftkv.__version__) == 1 or ".dev" in raftkv.__version__


if __name__ == "__main__":
    print(*current(), sep="\n")
