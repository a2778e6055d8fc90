"""Modules and programs of Go. A test is skipped if a download fails, except in CI (`tests.support.skips`)."""

import json
import tempfile
from pathlib import Path

import pytest

from scripts.go import BUILD_FLAGS, GoError, go
from tests.support.programs.etcd_build import CACHE


def module(name: str, version: str) -> Path:
    """Download a module and return its directory, which is read-only."""
    try:
        return Path(json.loads(go("mod", "download", "-json", f"{name}@{version}"))["Dir"])
    except GoError as error:
        pytest.skip(f"{name} cannot be downloaded: {error}")


def program(name: str, version: str, command: str = "", *, pinned_by: Path | None = None) -> Path:
    """Return a program of a module. It is built once per machine.

    `name` and `version` identify the module. `command` is the directory of the program in the module, if it is not the
    root. `pinned_by` is a directory whose go.mod pins the dependencies, for a module that has no go.mod of its own.

    Raises:
        GoError: the program does not compile.
    """
    package = Path(name, command)
    built = CACHE / f"{package.name}-{version}"
    if not built.exists():
        module(name, version)
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            target = str(package) if pinned_by else f"{package}@{version}"
            go("install", *BUILD_FLAGS, target, cwd=pinned_by, GOBIN=scratch)
            Path(scratch, package.name).rename(built)
    return built
