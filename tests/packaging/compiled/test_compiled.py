"""The list of compiled modules, the version of the compiler, and the compiled simulator."""

import ast
import json
import os
import re
import subprocess
import sys

import pytest

from scripts import compile as script
from tests.packaging.compiled.compiler import needs_compiler
from tests.support.paths import ROOT

COMPILE = ROOT / "scripts" / "compile.py"
CONSUMERS = re.compile("all|any|bytes|deque|extend|(frozen)?set|join|list|max|min|next|sorted|sum|tuple")
"""Functions that have finished with a generator when they return."""


@pytest.mark.parametrize(
    ("body", "lines"),
    [
        ("    try:\n        await work()\n    finally:\n        await close()\n", [5]),
        ("    async with lock:\n        work()\n", [2]),
        ("    try:\n        await work()\n    finally:\n        close()\n", []),
    ],
)
def test_code_that_mypyc_miscompiles_is_found(body: str, lines: list[int]) -> None:
    assert script.unsafe(f"async def run():\n{body}") == lines


@pytest.mark.parametrize("statement", ["lazy import json", "lazy from json import loads"])
def test_a_lazy_import_in_a_compiled_module_is_refused(statement, tmp_path, monkeypatch):
    (tmp_path / "raftkv").mkdir()
    (tmp_path / "raftkv/hot.py").write_text(f"import os\n{statement}\n")
    monkeypatch.setattr(script, "ROOT", tmp_path)
    with pytest.raises(SystemExit, match=r"raftkv/hot\.py:2: .* remove `lazy`"):
        script.check(["hot"])


def test_all_compiled_modules_exist_and_are_safe() -> None:
    modules = [module for line in (*script.MODULES, *script.SIMULATOR) for module in line.split()]
    assert len(set(modules)) == len(modules) > 30
    for module in modules:
        source = (ROOT / "raftkv" / f"{module}.py").read_text()
        assert script.unsafe(source) == [], module
        assert "__weakref__" not in source, "mypyc ignores __weakref__, so weak references raise TypeError"


def test_no_compiled_module_passes_on_a_generator_expression() -> None:
    """mypyc makes a list of it, so a store would load the indexes of all its segments at once."""
    for module in " ".join(script.MODULES).split():
        for node in ast.walk(ast.parse((ROOT / "raftkv" / f"{module}.py").read_text())):
            unpacks = isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Tuple)
            consumes = isinstance(node, ast.Call) and CONSUMERS.fullmatch(ast.unparse(node.func).split(".")[-1])
            if isinstance(node, ast.Assign | ast.AnnAssign | ast.Return | ast.Call | ast.keyword) and not (
                unpacks or consumes
            ):
                found = any(isinstance(child, ast.GeneratorExp) for child in ast.iter_child_nodes(node))
                assert not found, f"{module}.py:{node.lineno}: use map or a loop"


@needs_compiler
def test_gcc_accepts_the_flags_that_shorten_the_build() -> None:
    """If it rejects one, the build silently omits them all."""
    is_clang = script.compiler_accepts("#ifndef __clang__\n#error\n#endif")
    assert is_clang or script.compiler_accepts("", *script.GCC_FLAGS)


@pytest.mark.parametrize("lock", ["requirements/dev.lock", "requirements/build.lock"])
def test_users_get_the_compiler_that_is_tested(lock: str) -> None:
    assert "mypy" in script.pinned()
    for name, version in script.pinned().items():
        assert f"{name}=={version}" in (ROOT / lock).read_text().split()


@pytest.mark.soak
@pytest.mark.timeout(3600)
@needs_compiler
def test_the_compiled_simulation_has_the_same_results() -> None:
    subprocess.run(["make", "-C", ROOT, "build/simulator"], check=True)
    command = [sys.executable, "-m", "raftkv", "sim", "--seeds", "200", "--first", "20000", "--seconds", "8"]
    output = []
    for tree in (ROOT, ROOT / "build" / "simulator"):
        environment = {**os.environ, "PYTHONPATH": str(tree)}
        done = subprocess.run(command, cwd=tree, env=environment, capture_output=True, text=True, check=True)
        output.append(json.loads(done.stdout))
        del output[-1]["elapsed_seconds"], output[-1]["cpu_seconds"]
    assert output[0] == output[1]
