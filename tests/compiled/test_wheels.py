"""What users install: both wheels of `make wheel`, and a build from source with and without a C compiler."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.testing import Program
from scripts import compile as script
from tests.compiled.compiler import needs_compiler
from tests.support.processes import STABLE_LEADER, cluster
from tests.support.raftctl import LONG_TIMEOUTS

ROOT = Path(__file__).parents[2]
UNPACKED = str(ROOT / "build" / "compiled")
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")


def run(*command: str | Path, **variables: str) -> "subprocess.CompletedProcess[str]":
    """Run a command that must succeed, without access to the terminal."""
    done = subprocess.run(
        command, env=os.environ | variables, input="", capture_output=True, text=True, start_new_session=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done


@pytest.fixture(autouse=True)
def away_from_the_sources(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("PYTHONPATH", "RAFTKV_PURE"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture(scope="module")
def wheels() -> dict[str, Path]:
    run("make", "-C", ROOT, "wheel")
    (compiled,), (plain,) = ROOT.glob("dist/*-cp3*.whl"), ROOT.glob("dist/*-py3-none-any.whl")
    return {"compiled": compiled, "plain Python": plain}


def install(package: Path) -> Path:
    """Install a package and the dependencies that it declares in an empty environment. Return its bin directory."""
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    lines = (ROOT / "requirements/run.lock").read_text().splitlines()
    Path("versions").write_text("\n".join(line.rstrip("\\ ") for line in lines if line[0] != " "))
    run(*PIP, "--python", "venv", "install", "--no-compile", "--constraint", "versions", package)
    return Path("venv/bin").resolve()


def check_cluster(programs: Path, form: str) -> None:
    """Start three members of an installation, write to one and read from another."""
    assert f" ({form})\n" in run(programs / "raftkv", "--version").stdout
    with cluster(Path.cwd(), 3, *STABLE_LEADER, program=Program([str(programs / "raftkv")])) as running:
        first, _, last = ((programs / "raftctl", *LONG_TIMEOUTS, "--endpoints", m.endpoint) for m in running.members)
        assert run(*first, "put", "hello", "world").stdout == "OK\n"
        assert run(*last, "get", "hello").stdout == "hello\nworld\n"
        assert all(f"({form})" in member.log() for member in running.members)


@needs_compiler
@pytest.mark.parametrize("form", ["compiled", "plain Python"])
def test_a_wheel_runs_a_cluster(wheels: dict[str, Path], form: str) -> None:
    check_cluster(install(wheels[form]), form)


@needs_compiler
@pytest.mark.usefixtures("wheels")
def test_raftkv_pure_ignores_every_extension_module() -> None:
    names = [f"raftkv.{module.replace('/', '.')}" for line in script.MODULES for module in line.split()]
    program = f"from importlib import import_module as load; print(*{{load(n).__file__[-3:] for n in {names}}})"
    for pure, suffix in (("", ".so\n"), ("1", ".py\n")):
        assert run(sys.executable, "-c", program, PYTHONPATH=UNPACKED, RAFTKV_PURE=pure).stdout == suffix


@needs_compiler
@pytest.mark.usefixtures("wheels")
def test_both_forms_behave_identically_in_simulations() -> None:
    command = (sys.executable, "-m", "raftkv", "sim", "--seeds", "20", "--first", "1", "--seconds", "8", "--jobs", "1")
    compiled, plain = (json.loads(run(*command, PYTHONPATH=tree).stdout) for tree in (UNPACKED, str(ROOT)))
    for summary in (compiled, plain):
        del summary["elapsed_seconds"], summary["cpu_seconds"]
    assert compiled == plain


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """The source distribution."""
    program = f"import os, setuptools.build_meta as b; os.chdir({str(ROOT)!r}); b.build_sdist({str(tmp_path)!r})"
    run(sys.executable, "-c", program)
    return next(tmp_path.glob("*.tar.gz"))


def test_a_build_without_a_compiler_is_plain_and_says_so_on_the_terminal(source: Path) -> None:
    in_terminal = (sys.executable, "-c", "import pty, sys; pty.spawn(sys.argv[1:])")
    done = run(*in_terminal, *PIP, "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir", source, CC="no-cc")
    assert "built as plain Python, which is slower. To compile it, install a C compiler (no-cc)" in done.stdout
    assert list(Path.cwd().glob("raftkv-*-py3-none-any.whl")), done.stdout


def test_an_editable_installation_leaves_no_extension_module_in_the_sources() -> None:
    assert not [*ROOT.glob("*.so"), *ROOT.glob("raftkv/**/*.so")]


@needs_compiler
@pytest.mark.soak
def test_an_installation_from_source_is_compiled(source: Path) -> None:
    check_cluster(install(source), "compiled")
