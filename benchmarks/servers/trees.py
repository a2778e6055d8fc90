"""Provides the code of any commit of raftkv in a directory, as plain Python or compiled."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.paths import ROOT

WORKING_TREE = "."
BUILT_COMMITS = ROOT / "build" / "commits"
"""The unpacked wheels of commits, which are kept because compiling takes minutes."""


class TreeError(Exception):
    """The code cannot be found or compiled."""


def prepare(name: str, scratch: Path, *, compiled: bool) -> Path:
    """Return a directory with the package `raftkv`. The directory `scratch` is created if a copy is needed.

    `name` is a commit, `WORKING_TREE`, or a directory with the package, which is used as it is.

    Raises:
        TreeError: the name is unknown, the build failed, or the code is not in the requested form.
    """
    if name == WORKING_TREE:
        tree = _compile(ROOT, scratch) if compiled else ROOT
    elif _has_package(Path(name)):
        tree = Path(name).resolve()
    elif compiled:
        commit = _run("git", "rev-parse", "--verify", f"{name}^{{commit}}")
        tree = BUILT_COMMITS / f"{commit}-{sys.implementation.cache_tag}"
        if not tree.exists():
            _compile(_export(commit, scratch), tree)
    else:
        tree = _export(name, scratch)
    # Without the package, Python would import the installed raftkv, and compare it with itself.
    if not _has_package(tree):
        raise TreeError(f"{name} does not contain raftkv: use a later commit")
    if is_compiled(tree) != compiled:
        raise TreeError(
            f"{name} is not compiled: omit --compiled" if compiled else f"{name} is compiled: add --compiled"
        )
    return tree


def describe(name: str) -> str:
    """Return a line that identifies the code for a name that `prepare` has accepted."""
    if name == WORKING_TREE:
        return f"the working tree, {_run('git', 'describe', '--always', '--dirty')}"
    return name if _has_package(Path(name)) else _run("git", "log", "-1", "--format=%h %s", name, "--")


def _has_package(tree: Path) -> bool:
    return (tree / "raftkv" / "__init__.py").exists()


def is_compiled(tree: Path) -> bool:
    """Return whether the raftkv in a directory has compiled modules."""
    return any((tree / "raftkv").rglob("*.so"))


def _export(commit: str, target: Path) -> Path:
    archive = target.with_suffix(".zip")
    _run("git", "archive", f"--output={archive}", commit)
    shutil.unpack_archive(archive, target)
    return target


def _compile(sources: Path, target: Path) -> Path:
    """Unpack the compiled wheel into `target`. pip builds it, because the make targets differ between commits."""
    print(f"compiling into {target}; this takes a few minutes …", file=sys.stderr)
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        # The build is isolated, because each commit compiles only with the version of mypyc that it pins.
        _run(sys.executable, "-m", "pip", "wheel", "--no-deps", f"--wheel-dir={scratch}", str(sources), RAFTKV_PURE="")
        (wheel,) = Path(scratch).glob("*.whl")
        unpacked = Path(scratch, "unpacked")
        shutil.unpack_archive(wheel, unpacked, "zip")
        if not is_compiled(unpacked):
            raise TreeError("cannot compile: install a C compiler and Python's header files")
        return unpacked.rename(target)


def _run(*command: str, **environment: str) -> str:
    done = subprocess.run(command, cwd=ROOT, env=os.environ | environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise TreeError(f"{' '.join(command)} failed: {done.stderr.strip()}")
    return done.stdout.strip()
