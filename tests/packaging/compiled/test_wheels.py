"""What users install: both wheels of `scripts/wheels.sh`, and a build from source with and without a C compiler.

Guarantees: installs.
"""

import json
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from raftkv.testing import until
from scripts import compile as script
from tests.packaging.compiled.compiler import needs_compiler
from tests.support.paths import ROOT
from tests.support.programs.installation import PIP, environment, install

IN_TERMINAL = (sys.executable, "-c", "import pty, sys; pty.spawn(sys.argv[1:])")
UNPACKED = str(ROOT / "build" / "compiled")


def run(*command: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a command that must succeed, without access to the terminal."""
    done = subprocess.run(
        command, env=environment(**variables), input="", capture_output=True, text=True, start_new_session=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done


@pytest.fixture(autouse=True)
def away_from_the_sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def wheels() -> dict[str, Path]:
    run(ROOT / "scripts/wheels.sh")
    (compiled,), (plain,) = ROOT.glob("dist/*-cp3*.whl"), ROOT.glob("dist/*-py3-none-any.whl")
    return {"compiled": compiled, "plain Python": plain}


def check_member(package: Path, form: str) -> None:
    """Install a package, start a member, and write to it."""
    installation = install(Path.cwd() / "venv", package)
    with installation.member(Path.cwd()) as running:
        assert installation.raftctl(running.endpoints, "put", "hello", "world") == "OK\n"
        until(lambda: f"({form})" in running.members[0].log(), f"the member is {form}")
    assert f" ({form})\n" in installation.run("raftkv", "--version")


@needs_compiler
@pytest.mark.parametrize("form", ["compiled", pytest.param("plain Python", marks=pytest.mark.soak)])
def test_a_wheel_installs_and_serves(wheels: dict[str, Path], form: str) -> None:
    """The plain wheel runs only in `make test SUITE=soak`, because tests/packaging/installation also builds one."""
    check_member(wheels[form], form)


@needs_compiler
@pytest.mark.usefixtures("wheels")
def test_raftkv_pure_ignores_every_extension_module() -> None:
    names = [f"raftkv.{module.replace('/', '.')}" for line in script.MODULES for module in line.split()]
    program = f"from importlib import import_module as load; print(*{{load(n).__file__[-3:] for n in {names}}})"
    for pure, suffix in (("", ".so\n"), ("1", ".py\n")):
        assert run(sys.executable, "-c", program, PYTHONPATH=UNPACKED, RAFTKV_PURE=pure).stdout == suffix


@needs_compiler
@pytest.mark.usefixtures("wheels")
@pytest.mark.parametrize("seeds", ["3", pytest.param("20", marks=pytest.mark.soak)])
def test_both_forms_behave_identically_in_simulations(seeds: str) -> None:
    """The hash seeds differ too, because no event may depend on them either."""
    command = (sys.executable, "-m", "raftkv", "sim", "--seeds", seeds, "--first", "1", "--seconds", "8", "--jobs", "1")
    compiled, plain = (
        json.loads(run(*command, PYTHONPATH=tree, PYTHONHASHSEED=hash_seed).stdout)
        for tree, hash_seed in ((UNPACKED, "1"), (str(ROOT), "4711"))
    )
    for summary in (compiled, plain):
        del summary["elapsed_seconds"], summary["cpu_seconds"]
    assert compiled == plain


@needs_compiler
@pytest.mark.usefixtures("wheels")
def test_the_json_log_names_a_compiled_module_by_its_logger() -> None:
    program = """
from raftkv.system import logs
from raftkv.transport.http import connection
logs.set_up("info", "json")
connection.logger.error("failed")
"""
    assert json.loads(run(sys.executable, "-c", program, PYTHONPATH=UNPACKED).stderr)["caller"] == "connection.py:0"


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The source distribution."""
    directory = tmp_path_factory.mktemp("source")
    run(ROOT / "scripts/source_archive.sh", directory)
    return next(directory.glob("*.tar.gz"))


def test_the_source_archive_builds_a_whole_plain_wheel_without_a_compiler_and_says_so(source: Path) -> None:
    """A soak test compiles the archive."""
    done = run(*IN_TERMINAL, *PIP, "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir", source, CC="no-cc")
    assert "built as plain Python, which is slower. To compile it, install a C compiler (no-cc)" in done.stdout
    (built,) = Path.cwd().glob("raftkv-*-py3-none-any.whl")
    sources = {
        file.relative_to(package.parent).as_posix()
        for package in (ROOT / "raftkv", ROOT / "cli/raftctl")
        for file in package.rglob("*")
        if file.is_file() and "__pycache__" not in file.parts and not file.name.startswith(".")
    }
    with zipfile.ZipFile(built) as wheel:
        assert {name for name in wheel.namelist() if ".dist-info/" not in name} == sources


@needs_compiler
def test_a_build_says_on_the_terminal_that_it_compiles(source: Path) -> None:
    with tarfile.open(source) as archive:
        archive.extractall("unpacked", filter="data")
    (tree,) = Path.cwd().glob("unpacked/*")
    # The notice does not depend on the compiler's work, so skip that.
    (tree / "scripts/compile.py").write_text("def missing(): return None")
    done = run(*IN_TERMINAL, *PIP, "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir", tree)
    assert "Compiling raftkv, which takes" in done.stdout
    assert list(Path.cwd().glob("raftkv-*-cp3*.whl")), done.stdout


def test_an_editable_installation_leaves_no_extension_module_in_the_sources() -> None:
    assert not [*ROOT.glob("*.so"), *ROOT.glob("raftkv/**/*.so")]


@needs_compiler
@pytest.mark.soak
def test_an_installation_from_source_is_compiled(source: Path) -> None:
    check_member(source, "compiled")
