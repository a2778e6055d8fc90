"""docs/dependencies.md names every dependency, and raftkv declares exactly those that it imports."""

import ast
import re
import sys
import tomllib
from collections.abc import Iterable
from importlib.metadata import packages_distributions
from pathlib import Path

from packaging.requirements import Requirement
from packaging.version import Version

from tests.support.installation import pins

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PAGE = (ROOT / "docs/dependencies.md").read_text().lower()


def names(requirements: Iterable[str]) -> set[str]:
    """Return the normalised names of requirements such as `PyYAML>=6.0`."""
    return {re.split(r"[^\w.-]", one)[0].lower().replace("_", "-") for one in requirements}


def listed(heading: str) -> set[str]:
    """Return the packages in the first column of the table in a section."""
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return {name for cell in re.findall(r"^\| (.+?) \|", section, re.MULTILINE)[1:] for name in cell.split(", ")}


def test_the_tables_list_the_declared_dependencies() -> None:
    assert listed("at run time") == names(PROJECT["dependencies"])
    extras = PROJECT["optional-dependencies"]
    assert listed("for development") == names(extras["dev"] + extras["build"])


def test_every_pinned_package_is_named() -> None:
    pinned = names(re.findall(r"^\w\S*==", (ROOT / "requirements/dev.lock").read_text(), re.MULTILINE))
    assert pinned - set(re.findall(r"[\w-]+", PAGE)) == set()


def test_shipped_code_imports_exactly_the_run_time_dependencies() -> None:
    imported = set()
    for path in (*(ROOT / "raftkv").rglob("*.py"), *(ROOT / "cli/raftctl").rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                imported |= {alias.name.partition(".")[0] for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                imported.add(node.module.partition(".")[0])
    # Only pytest itself loads the plugin that imports it.
    external = imported - sys.stdlib_module_names - {"raftkv", "raftctl", "pytest"}
    distributions = packages_distributions()
    assert names(one for module in external for one in distributions[module]) == names(PROJECT["dependencies"])


def versions(requirements: Iterable[str]) -> dict[str, Version]:
    """Return the one version that each requirement names, by the package's name in lower case."""
    parsed = map(Requirement, requirements)
    return {one.name.lower(): Version(specifier.version) for one in parsed for specifier in one.specifier}


def test_the_lowest_lock_pins_every_lower_bound() -> None:
    bounds = versions(PROJECT["dependencies"])
    assert bounds.keys() == names(PROJECT["dependencies"])
    assert bounds.items() <= versions(pins("lowest")).items()


def test_protoc_belongs_to_the_oldest_supported_protobuf() -> None:
    """grpcio-tools requires the major version of protobuf that its protoc generates code for."""
    assert versions(pins("protoc"))["protobuf"].release[:2] == versions(PROJECT["dependencies"])["protobuf"].release[:2]
