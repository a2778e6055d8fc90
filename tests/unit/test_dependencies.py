"""docs/reference/dependencies.md names every dependency, and raftkv declares exactly those that it imports."""

import ast
import re
import sys
import tomllib
from collections.abc import Iterable
from importlib.metadata import packages_distributions

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.support.installation import pins
from tests.support.paths import ROOT

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
AT_RUN_TIME = PROJECT["dependencies"] + EXTRAS["age"] + EXTRAS["s3"]
PAGE = (ROOT / "docs/reference/dependencies.md").read_text().lower()


def names(requirements: Iterable[str]) -> set[str]:
    """Return the normalised names of requirements such as `PyYAML>=6.0`."""
    return {re.split(r"[^\w.-]", one)[0].lower().replace("_", "-").replace(".", "-") for one in requirements}


def listed(heading: str) -> set[str]:
    """Return the packages in the first column of the table in a section."""
    section = PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return names(name for cell in re.findall(r"^\| (.+?) \|", section, re.MULTILINE)[1:] for name in cell.split(", "))


def test_the_tables_list_the_declared_dependencies() -> None:
    assert listed("at run time") == names(AT_RUN_TIME)
    assert listed("for development") == names(EXTRAS["dev"] + EXTRAS["build"]) - {"raftkv"}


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
    external = imported - sys.stdlib_module_names - {"raftkv", "raftctl", "pytest"} - {"compression"}
    # Since Python 3.14, the standard library's `compression` replaces backports.zstd, which is then not installed.
    distributions = {**packages_distributions(), "backports": ["backports.zstd"]}
    assert names(one for module in external for one in distributions[module]) == names(AT_RUN_TIME)


def versions(requirements: Iterable[str]) -> dict[str, Version]:
    """Return the one version that each requirement names, by the package's normalised name."""
    parsed = map(Requirement, requirements)
    return {canonicalize_name(one.name): Version(specifier.version) for one in parsed for specifier in one.specifier}


def test_the_lowest_lock_pins_every_lower_bound() -> None:
    bounds = versions(AT_RUN_TIME)
    assert bounds.keys() == names(AT_RUN_TIME)
    assert bounds.items() <= versions(pins("lowest")).items()


def test_protoc_belongs_to_the_oldest_supported_protobuf() -> None:
    """grpcio-tools requires the major version of protobuf that its protoc generates code for."""
    assert versions(pins("protoc"))["protobuf"].release[:2] == versions(PROJECT["dependencies"])["protobuf"].release[:2]
