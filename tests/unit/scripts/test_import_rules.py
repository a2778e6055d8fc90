"""`make lint` fails for every kind of import cycle. The project's contracts are run on a few tiny packages."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PACKAGES = ("raftkv", "raftctl", "benchmarks", "scripts", "tests")
DEEP = ["raftkv" + "/sub" * depth for depth in range(1, 14)]
FOR_TYPES = "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import raftkv.a"


def lint(directory: Path, sources: dict[str, str], *contracts: str) -> subprocess.CompletedProcess[str]:
    """Check these sources, by path, with the project's contracts that have these IDs."""
    for path, source in ({f"{package}/__init__.py": "" for package in PACKAGES} | sources).items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_text(source)
    for path in (".importlinter", "scripts/import_rules.py"):
        shutil.copy(ROOT / path, directory / path)
    command = [str(Path(sys.executable).with_name("lint-imports")), "--no-cache"]
    command += [f"--contract={contract}" for contract in contracts]
    environment = {**os.environ, "PYTHONPATH": str(directory)}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)


def pair(package: str) -> dict[str, str]:
    return {f"{package}/a.py": f"import {package.replace('/', '.')}.b", f"{package}/b.py": "from . import a"}


CYCLES = {
    **{f"in {package}": pair(package) for package in PACKAGES},
    "for types": {"raftkv/a.py": "import raftkv.b", "raftkv/b.py": FOR_TYPES},
    "in a function": {"raftkv/a.py": "import raftkv.b", "raftkv/b.py": "def f():\n    import raftkv.a"},
    "through __init__": {"raftkv/p/__init__.py": "from raftkv.p.a import A", "raftkv/p/a.py": "from raftkv import p"},
    "in a deep package": {f"{package}/__init__.py": "" for package in DEEP} | pair(DEEP[-1]),
    "between top-level packages": {"raftkv/a.py": "import raftctl.b", "raftctl/b.py": "import raftkv.a"},
    "between packages but not their modules": {
        "raftkv/p/__init__.py": "",
        "raftkv/p/a.py": "import raftkv.q.b",
        "raftkv/p/b.py": "",
        "raftkv/q/__init__.py": "",
        "raftkv/q/a.py": "import raftkv.p.b",
        "raftkv/q/b.py": "",
    },
}


@pytest.mark.slow
def test_imports_in_one_direction_are_accepted(tmp_path: Path) -> None:
    sources = {"raftkv/__init__.py": "import raftkv.b", "raftkv/a.py": "", "raftkv/b.py": FOR_TYPES}
    done = lint(tmp_path, sources, "module-cycles", "package-cycles")
    assert (done.returncode, "2 kept, 0 broken" in done.stdout) == (0, True), done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("sources", CYCLES.values(), ids=CYCLES)
def test_a_cycle_is_refused(tmp_path: Path, sources: dict[str, str]) -> None:
    done = lint(tmp_path, sources, "module-cycles", "package-cycles")
    assert done.returncode == 1
    assert "no import cycles BROKEN" in done.stdout, done.stdout


def test_a_folder_without_init_is_refused_because_it_could_hide_a_cycle() -> None:
    command = [sys.executable, "-m", "ruff", "check", "--no-cache", "--stdin-filename", "raftkv/hidden/a.py"]
    done = subprocess.run(command, cwd=ROOT, input="A = 1\n", capture_output=True, text=True, timeout=120)
    assert (done.returncode, "implicit-namespace-package" in done.stdout) == (1, True)
