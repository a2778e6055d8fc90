"""Compile the modules that every request passes through, in a copy of raftkv. docs/decisions/0011 explains why.

setup.py runs this for wheels, and `make sim COMPILED=1` for the simulation.
"""

import argparse
import ast
import contextlib
import importlib.metadata
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent

MODULES = (
    "protocol/chunked protocol/wire",
    "raft/config raft/configuration raft/leader raft/log raft/messages raft/node raft/progress raft/read_only",
    "raft/ready raft/succession",
    "replica/driver/applier replica/driver/conf_changes replica/driver/consensus replica/driver/headers",
    "replica/driver/inbox replica/driver/leadership replica/driver/log_writer replica/driver/proposals",
    "replica/driver/reads replica/driver/ready_loop replica/driver/responder replica/driver/ticker",
    "replica/driver/fan_out replica/driver/watches",
    "replica/persistence/disk_space replica/persistence/quota",
    "replica/requests/key_reader replica/requests/shared_ranges replica/requests/status",
    "replica/runtime/background replica/runtime/disk_monitor replica/runtime/fail_stop replica/runtime/timings",
    "replica/runtime/conditions replica/runtime/wakeup",
    "replica/state/alarms replica/state/entries replica/state/results replica/state/state_machine",
    "server/api/call_checks server/api/kv server/api/messages",
    "server/api/watch_progress server/api/watch_sender",
    "store/engine/chains store/engine/history store/engine/segment",
    "store/mvcc/duplicates store/mvcc/encoding store/mvcc/events store/mvcc/index store/mvcc/interval",
    "store/mvcc/keyspace store/mvcc/ranges store/mvcc/responses store/mvcc/store store/mvcc/txn store/mvcc/validate",
    "store/mvcc/view store/mvcc/writer",
    "store/wal/format store/wal/log store/wal/reader",
    "store/watch/backlog store/watch/event store/watch/history store/watch/hub store/watch/index store/watch/queue",
    "store/watch/progress store/watch/stream",
    "system/budget system/disk system/histogram",
    "transport/grpc/app transport/grpc/cancellation transport/grpc/counters transport/grpc/framing",
    "transport/grpc/method transport/grpc/multiplexer transport/grpc/requests transport/grpc/stream_responses",
    "transport/grpc/unary_call transport/grpc/waiter",
    "transport/http/connection transport/http/frames transport/http/hpack transport/http/http2 transport/http/limits",
    "transport/http/requests transport/http/stream transport/http/unread_responses",
    "transport/http/account transport/http/pacer transport/http/tls_transport",
    "transport/peer/codec transport/peer/connection transport/peer/lanes transport/peer/transport",
)
"""The modules to compile. Modules with asynchronous generators are not supported by mypyc, and neither is an attribute
named `_thread`, which is not a valid name in C. `unsafe` finds other problems."""

SIMULATOR = (
    "replica/persistence/flush",
    "replica/state/membership",
    "store/auth/store",
    "store/lease/lessor store/lease/store",
    "store/mvcc/attachments store/mvcc/hashing",
    "testing/checkers/history testing/checkers/linearizability testing/checkers/model testing/checkers/responses",
    "tools/simulation/calls tools/simulation/clients tools/simulation/cluster tools/simulation/disk",
    "tools/simulation/hardware tools/simulation/host",
    "tools/simulation/invariants tools/simulation/machine tools/simulation/network tools/simulation/observed_wal",
    "tools/simulation/rejoin_checks tools/simulation/repair_checks tools/simulation/run tools/simulation/scheduler",
    "tools/simulation/threads tools/simulation/transport tools/simulation/trigger",
)
"""Additional modules that a simulation uses. replica/persistence/snapshot_files and tools/simulation/members are
missing because mypyc 2.4 compiles them incorrectly."""

MYPY_SETTINGS = """
[mypy]
no_site_packages = True
ignore_missing_imports = True
mypy_path = stubs
[mypy-raftkv.pb.*,google.*]
ignore_errors = True
"""
"""The generated code depends on the types that mypy finds. It sees no library other than the pinned stubs of protobuf,
so that users get the code that was tested, whatever else they have installed."""


def main() -> None:
    """Compile the copy that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="directory that contains a copy of the raftkv package")
    parser.add_argument("--simulator", action="store_true", help="also compile the modules of the simulation")
    arguments = parser.parse_args()
    target = arguments.directory.resolve()
    if target == ROOT:
        parser.error("compile a copy: Python would load the extension modules instead of edited sources")
    if problem := missing():
        sys.exit(f"cannot compile: install {problem}")
    print("compiling; this takes a minute or two …", flush=True)
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        compile_modules((*MODULES, *SIMULATOR) if arguments.simulator else MODULES, target)


def pinned() -> dict[str, str]:
    """Return the exact versions of the packages that determine the generated code, by name."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    return dict(one.split("==") for one in project["build-system"]["requires"] if "==" in one)


def missing() -> str | None:
    """Return what must be installed to compile extension modules, or None."""
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "")
    if not compiler:
        # Python on Windows names none. A `cc` in PATH is not the compiler that setuptools would use there.
        return "Python on Linux or macOS"
    if not shutil.which(compiler[0]):
        return f"a C compiler ({compiler[0]})"
    trial = [*compiler, "-E", "-I", sysconfig.get_path("include"), "-"]
    if subprocess.run(trial, input=b"#include <Python.h>\n", capture_output=True, check=False).returncode:
        return "the header files of Python and the C library (on Debian: python3-dev)"
    for name, version in pinned().items():
        if version not in [found.version for found in importlib.metadata.distributions(name=name)][:1]:
            return f"{name}=={version}"
    return None


def unsafe(source: str) -> list[int]:
    """Return the lines that mypyc 2.4 compiles incorrectly: `await` in a `finally` block. After such a coroutine has
    raised an exception once, it raises it again whenever it succeeds. `async with` is affected as well."""
    lines = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.AsyncWith):
            lines.append(node.lineno)
        elif isinstance(node, ast.Try | ast.TryStar):
            inside = [part for statement in node.finalbody for part in ast.walk(statement)]
            lines += [part.lineno for part in inside if isinstance(part, ast.Await | ast.Yield | ast.YieldFrom)]
    return lines


def compile_modules(modules: Sequence[str], target: Path) -> None:
    """Add extension modules to `target`, with intermediate files in the current directory. Exit on errors."""
    from mypyc.build import mypycify
    from setuptools import Extension, setup
    from setuptools.command.build_ext import build_ext

    class ParallelBuild(build_ext):  # type: ignore[misc]  # setuptools has no types
        """Almost all files belong to one extension, which setuptools would compile on one processor."""

        def build_extension(self, extension: Extension) -> None:
            def build(source: str) -> str:
                # Calls between hidden functions are direct, and may be inlined.
                flags = [*extension.extra_compile_args, "-fvisibility=hidden"]
                options = {"include_dirs": extension.include_dirs, "extra_postargs": flags}
                return str(self.compiler.compile([source], self.build_temp, **options)[0])

            with ThreadPoolExecutor(min(os.cpu_count() or 1, 8)) as pool:
                extension.extra_objects += pool.map(build, extension.sources[1:])
            del extension.sources[1:]
            super().build_extension(extension)

    shutil.copytree(target / "raftkv", "raftkv")
    shutil.copytree(str(importlib.metadata.distribution("types-protobuf").locate_file("google-stubs")), "stubs/google")
    Path("mypy.ini").write_text(MYPY_SETTINGS)
    files = [f"raftkv/{module}.py" for line in modules for module in line.split()]
    for file in files:
        if lines := unsafe(Path(file).read_text(encoding="utf-8")):
            sys.exit(f"{file}:{lines[0]}: mypyc cannot compile an await in a finally block")
    setup(
        name="raftkv",
        packages=[],
        # Level 1 compiles in half the time of level 3, and the result is as fast.
        ext_modules=mypycify(files, opt_level="1", debug_level="0", multi_file=True, group_name="raftkv"),
        cmdclass={"build_ext": ParallelBuild},
        script_args=["--quiet", "build_ext", "--build-lib", str(target)],
    )


if __name__ == "__main__":
    main()
