"""The programs of etcd that benchmarks and tests compare with.

They are in the directory $TEST_ETCD_BIN. If it is not set, they are built from their Go modules, once per machine.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import sys
import tempfile
from collections.abc import Collection, Iterator
from functools import cache
from pathlib import Path

from scripts.go import BUILD_FLAGS, GoError, go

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
    except GoError as error:
        return f"cannot build etcd {VERSION}: {error}"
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


def build(version: str = VERSION, target: Path = DIRECTORY, programs: Collection[str] = MODULES) -> None:
    """Build programs of etcd with Go, into the new directory `target`. No other process may do so at the same time.

    Raises:
        GoError: a download or the build failed.
    """
    CACHE.mkdir(parents=True, exist_ok=True)
    print(f"building etcd {version} in {target}; this takes about two minutes …", file=sys.stderr)
    packages = [f"go.etcd.io/etcd/{MODULES[name]}/v3" for name in programs]
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        module, built = Path(scratch), Path(scratch, "bin")
        go("mod", "init", "tests", cwd=module)
        go("get", *(f"{package}@{version}" for package in packages), cwd=module)
        # One command keeps all cores busy while it links. It names each program after its module.
        go("build", *BUILD_FLAGS, "-o", f"{built}/", *packages, cwd=module)
        for name in programs:
            (built / MODULES[name]).rename(built / name)
        # All programs appear at once.
        built.rename(target)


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
            go("build", *BUILD_FLAGS, "-o", f"{scratch}/program", ".", cwd=sources)
            Path(scratch, "program").rename(built)
    return built
