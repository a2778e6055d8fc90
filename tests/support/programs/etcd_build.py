"""The programs of etcd that benchmarks and tests compare with.

They are in the directory $TEST_ETCD_BIN. If it is not set, they are built from their Go modules, once per machine.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

from scripts.go import FAST_COMPILER, go

VERSION = "v3.7.5"
MODULES = {"etcd": "server", "etcdctl": "etcdctl", "etcdutl": "etcdutl"}
"""The Go module of each program."""
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "raftkv"
DIRECTORY = Path(os.environ.get("TEST_ETCD_BIN") or CACHE / f"etcd-{VERSION}")


def find(name: str) -> str:
    """Return the path of a program. It exists if `missing` returns an empty string."""
    return str(DIRECTORY / name)


@cache
def missing() -> str:
    """Return why the programs cannot be run, or an empty string. They are built if necessary, in about two minutes."""
    if all(map(shutil.which, map(find, MODULES))):
        return ""
    if DIRECTORY.parent != CACHE or shutil.which("go") is None:
        return f"{DIRECTORY} lacks programs of etcd: set TEST_ETCD_BIN to the directory of etcd 3.7, or install Go"
    try:
        with _build_lock():
            if not DIRECTORY.exists():
                build()
    except subprocess.CalledProcessError as error:
        return f"cannot build etcd {VERSION}: {error.stderr.strip()}"
    return ""


@contextlib.contextmanager
def _build_lock() -> Iterator[None]:
    """Wait for the builds of other test workers. Concurrent builds would each compile the packages that they share."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            yield
        finally:
            # Closing the file is not enough, because a child that was forked meanwhile shares it.
            fcntl.flock(lock, fcntl.LOCK_UN)


def build(version: str = VERSION, target: Path = DIRECTORY, programs: Iterable[str] = MODULES) -> None:
    """Build programs of etcd with Go, into the new directory `target`. No other process may do so at the same time."""
    CACHE.mkdir(parents=True, exist_ok=True)
    print(f"building etcd {version} in {target}; this takes about two minutes …", file=sys.stderr)
    packages = {name: f"go.etcd.io/etcd/{MODULES[name]}/v3" for name in programs}
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        commands = [["mod", "init", "tests"], ["get", *(f"{package}@{version}" for package in packages.values())]]
        commands += [["build", "-o", f"bin/{name}", package] for name, package in packages.items()]
        environment = {**FAST_COMPILER, **os.environ}
        for command in commands:
            subprocess.run(["go", *command], cwd=directory, env=environment, capture_output=True, text=True, check=True)
        # All programs appear at once.
        Path(directory, "bin").rename(target)


@cache
def build_program(sources: Path) -> Path:
    """Return the program in a directory whose go.mod uses etcd's modules. It is built once for each version of it.

    Raises:
        GoError: Go is not installed, or the build failed.
    """
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sorted(sources.glob("*go*"))))
    built = CACHE / f"{sources.name}-{digest.hexdigest()[:12]}"
    if not built.exists():
        with _build_lock(), tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            if built.exists():
                return built
            # The settings with which etcd is built: the code is optimised, and most of it is in Go's build cache.
            settings = {name: os.environ.get(name, "") for name in ("GOTOOLCHAIN", "CGO_ENABLED")}
            go("build", "-o", f"{scratch}/program", ".", cwd=sources, **settings)
            Path(scratch, "program").rename(built)
    return built
