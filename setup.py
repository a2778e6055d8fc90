"""Compile the busiest modules into wheels (scripts/compile.py). All other settings are in pyproject.toml."""

import contextlib
import os
import runpy
import subprocess
import sys
import tempfile

from setuptools import Distribution, setup
from setuptools.command.build_ext import build_ext

SCRIPT = "scripts/compile.py"


class CompiledDistribution(Distribution):
    """A distribution for one platform and one version of Python."""

    def has_ext_modules(self) -> bool:
        return True


class CompileModules(build_ext):
    """Compile the copy of the sources that becomes the wheel."""

    def run(self) -> None:
        announce("Compiling raftkv, which takes one to two minutes of CPU time. RAFTKV_PURE=1 skips this.")
        if subprocess.run([sys.executable, SCRIPT, self.build_lib], check=False).returncode:
            sys.exit("raftkv could not be compiled. Set RAFTKV_PURE=1 to install it as plain Python.")


def announce(notice: str) -> None:
    """Print a notice, also on the terminal if there is one, because pip hides the output of a build that succeeds."""
    print(notice, file=sys.stderr, flush=True)
    if not sys.stderr.isatty():
        with contextlib.suppress(OSError), open("/dev/tty", "w") as terminal:
            print(f"\n{notice}", file=terminal)


def should_compile() -> bool:
    """Return whether this run builds a compiled wheel. Editable installations always run the sources."""
    if "bdist_wheel" not in sys.argv or os.environ.get("RAFTKV_PURE") == "1":
        return False
    if missing := runpy.run_path(SCRIPT)["missing"]():
        announce(f"raftkv is built as plain Python, which is slower. To compile it, install {missing} and build again.")
    return not missing


compiled = {"distclass": CompiledDistribution, "cmdclass": {"build_ext": CompileModules}} if should_compile() else {}
# In ./build, setuptools would add the files of earlier builds to the wheel, including outdated extension modules.
with tempfile.TemporaryDirectory() as directory:
    setup(options={"build": {"build_base": directory}}, **compiled)
