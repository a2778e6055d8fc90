"""The programs to measure: etcd, and raftkv from a directory."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.servers import trees
from raftkv.testing import Program
from tests.support.paths import ROOT
from tests.support.programs import etcd_build


@dataclass(frozen=True, slots=True)
class Contender:
    """A server with its command-line client. `directory` contains the code of both."""

    name: str
    server: Program
    client: tuple[str, ...]
    directory: Path

    def run(self, command: Sequence[str]) -> subprocess.CompletedProcess[bytes]:
        """Run a command in the environment of the server, and capture its output."""
        return subprocess.run(command, env={**os.environ, **self.server.environment}, capture_output=True, check=False)


def sources(name: str, tree: Path) -> Contender:
    """Return a contender that runs the raftkv in a checkout or an unpacked wheel."""
    # PYTHONPATH takes precedence over the installed raftkv, and -P keeps the working directory out of `sys.path`.
    server = Program.python("raftkv", PYTHONPATH=f"{tree}{os.pathsep}{tree / 'cli'}")
    return Contender(name, server, (sys.executable, "-P", "-m", "raftctl"), tree)


ETCD = Contender("etcd", Program([etcd_build.find("etcd")]), (etcd_build.find("etcdctl"),), etcd_build.DIRECTORY)
PLAIN, COMPILED = sources("plain", ROOT), sources("compiled", ROOT / "build" / "compiled")
FORMS = {form.name: form for form in (PLAIN, COMPILED)}


def named(name: str, scratch: Path) -> Contender:
    """Return one of `FORMS`, the raftkv in a directory, or a compiled commit. Copies are made below `scratch`.

    Raises:
        TreeError: the name is unknown, or the build failed.
    """
    if name in FORMS:
        return FORMS[name]
    compiled = not Path(name).is_dir() or trees.is_compiled(Path(name))
    return sources(name, trees.prepare(name, Path(tempfile.mkdtemp(dir=scratch), "tree"), compiled=compiled))


def versions(contenders: Iterable[Contender]) -> dict[str, str]:
    """Return the first line that each server prints for `--version`, by name."""
    outputs = {one.name: one.run([*one.server.command, "--version"]).stdout for one in contenders}
    return {name: output.decode().partition("\n")[0].strip() for name, output in outputs.items()}


def missing(contenders: Collection[Contender] = ()) -> str:
    """Return why these contenders cannot be measured, or an empty string. etcd is built if necessary."""
    if not shutil.which("h2load"):
        return "not installed: h2load (Debian: nghttp2-client)"
    if COMPILED in contenders and not any(COMPILED.directory.rglob("*.so")):
        return f"{COMPILED.directory} has no compiled modules: build them with `make bench`, or measure `plain`"
    return etcd_build.missing() if ETCD in contenders else ""
