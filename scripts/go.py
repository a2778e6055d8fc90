"""Runs Go. All builds use the same toolchain and `BUILD_FLAGS`, so they share Go's build cache."""

import os
import subprocess
from pathlib import Path

TOOLCHAIN = "go1.27.5"
"""Kubernetes 1.38 needs Go 1.27. Go 1.21 and later download this version if they differ from it."""
BUILD_FLAGS = ("-gcflags=all=-dwarf=false", "-ldflags=-s -w")
"""No debug information, which takes a tenth of a build. The code is optimized, because benchmarks compare with it."""
_FAST_COMPILER = {"GOGC": "400"}
"""Environment that makes the compiler collect garbage less often. Programs of `go run` and `go test` inherit it."""


class GoError(Exception):
    """Go is not installed, or a command failed. The message ends with the command's output."""


def go(*arguments: str, cwd: Path | None = None, **environment: str) -> str:
    """Run a command of Go and return its output.

    Raises:
        GoError: the command fails.
    """
    environment = {**_FAST_COMPILER, **os.environ, "GOTOOLCHAIN": TOOLCHAIN, "CGO_ENABLED": "0", **environment}
    try:
        done = subprocess.run(["go", *arguments], cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise GoError("Go is not installed") from None
    if done.returncode:
        raise GoError(f"go {' '.join(arguments)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout
