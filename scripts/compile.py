"""Create a compiled copy of raftkv in build/compiled (`make compiled`). docs/decisions/0011 explains why.

mypyc compiles the modules that every request passes through; all others are copied unchanged. With `--simulator`, the
copy is build/simulator, and the modules of the simulation are also compiled (`make sim COMPILED=1`). Nothing is written
next to the sources, because Python would load an extension module instead of the edited source.
"""

import ast
import os
import shutil
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).parent.parent
TARGET = ROOT / "build" / "compiled"
SIMULATOR_TARGET = ROOT / "build" / "simulator"
UNFINISHED = ROOT / "build" / "compiling"

MODULES = (
    "api/call_checks api/kv api/messages observe/histogram",
    "http/connection http/frames http/hpack http/http2 http/requests http/stream",
    "mvcc/encoding mvcc/keyspace mvcc/lmdb_backend mvcc/ranges mvcc/store mvcc/table mvcc/validate",
    "raft/config raft/configuration raft/leader raft/log raft/messages raft/node raft/progress raft/read_only",
    "rpc/app rpc/framing rpc/cancellation rpc/method rpc/unary_call",
    "replica/alarms replica/apply replica/background replica/leadership replica/proposals replica/quota",
    "replica/reads replica/replica replica/timings",
    "peer/codec peer/connection",
    "wal/format wal/log",
    "watch/event watch/history watch/hub watch/index watch/queue",
)
"""The modules to compile. Modules with asynchronous generators are not supported by mypyc, and neither is an attribute
named `_thread`, which is not a valid name in C. `unsafe` finds other problems."""

SIMULATOR = (
    "auth/store lease/lessor lease/store mvcc/hashing mvcc/interval",
    "replica/flush replica/membership",
    "simulation/calls simulation/clients simulation/cluster simulation/disk simulation/history",
    "simulation/invariants simulation/linearizability simulation/machine simulation/model simulation/network",
    "simulation/responses simulation/run simulation/scheduler",
)
"""Additional modules that a simulation uses. replica/snapshot_files and simulation/members are missing because mypyc
2.4 compiles them incorrectly."""


def main() -> None:
    """Compile in a temporary directory, and then replace the previous copy."""
    simulator = "--simulator" in sys.argv[1:]
    target = SIMULATOR_TARGET if simulator else TARGET
    shutil.rmtree(UNFINISHED, ignore_errors=True)
    for package in ("raftkv", "cli/raftctl"):
        copy = UNFINISHED / Path(package).name
        shutil.copytree(ROOT / package, copy, ignore=shutil.ignore_patterns("__pycache__"))
    problem = missing()
    if problem is None:
        compile_modules((*MODULES, *SIMULATOR) if simulator else MODULES)
    else:
        print(f"{target.relative_to(ROOT)} is not compiled: there is no {problem}", file=sys.stderr)
    shutil.rmtree(target, ignore_errors=True)
    UNFINISHED.rename(target)


def missing() -> str | None:
    """Return what is missing to compile extension modules, or None."""
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    if not shutil.which(compiler.split()[0]):
        return f"C compiler ({compiler.split()[0]})"
    header = Path(sysconfig.get_path("include"), "Python.h")
    return None if header.exists() else str(header)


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


def compile_modules(modules: Sequence[str]) -> None:
    """Compile modules in the temporary copy. Exit if one cannot be compiled."""
    from mypyc.build import mypycify
    from setuptools import setup

    print("compiling; this takes some minutes …", flush=True)
    files = [f"raftkv/{module}.py" for line in modules for module in line.split()]
    for file in files:
        if lines := unsafe(Path(UNFINISHED, file).read_text()):
            sys.exit(f"{file}:{lines[0]}: mypyc cannot compile an await in a finally block")
    config = f"--config-file={ROOT / 'pyproject.toml'}"
    os.chdir(UNFINISHED)
    # Level 1 compiles in half the time of level 3, and the result is as fast.
    extensions = mypycify([config, *files], opt_level="1", debug_level="0", multi_file=True, group_name="raftkv")
    setup(
        name="raftkv",
        packages=[],
        ext_modules=extensions,
        script_args=["--quiet", "build_ext", "--inplace", "--build-temp", "build"],
    )
    shutil.rmtree("build")
    shutil.rmtree(".mypy_cache", ignore_errors=True)


if __name__ == "__main__":
    main()
