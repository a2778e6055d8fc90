"""Compile the modules that requests and restores pass through, in a copy of raftkv.

setup.py runs this for wheels, and `make sim COMPILED=1` for the simulation.

Most of the cost of a request is the interpretation of Python code. Plain Python remains the source of truth, both forms
use the same files and protocols, and `RAFTKV_PURE=1` starts a member without the compiled modules. A failure of the
compiler is an error, because a fallback would go unnoticed.

Every installation from source compiles, so `MODULES` omits those with a small share of a request's CPU time, and gcc
skips many passes of `-O1`. That costs 1 to 4% more CPU time per request. The readers of snapshot files are listed
because a cluster is down until its restore ends. Writing a constructor into each dataclass before it is compiled would
make sequential writes 4 to 5% faster, but users would run code that is not in the repository.

Compiled code is stricter, and mypyc has bugs:

- An interpreted class cannot inherit from a compiled one, and methods of compiled objects cannot be replaced. Tests
  that do so are marked `plain_python`, with the reason.
- A coroutine with an `await` in a `finally` block is compiled incorrectly. This script refuses modules with such a
  block or with `async with`.
- `a.b(x)` returns the callable instead of calling it, if `b` is a property of a compiled class.
- A `lazy import` imports at once, so this script refuses it too.
- Most generator expressions become lists.
- Log records have no line number.

So pyproject.toml pins mypyc, and tests/packaging/compiled checks that simulations give the same results in both forms.
Before changing the pin, run `make test partition SUITE=all COMPILED=1` and `make test SUITE=soak
ARGS=tests/packaging/compiled`.
"""

import argparse
import ast
import contextlib
import gc
import importlib.metadata
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib.machinery import EXTENSION_SUFFIXES
from itertools import zip_longest
from pathlib import Path

lazy from mypyc.build import mypycify
lazy from setuptools import Extension, setup
lazy from setuptools.command.build_ext import build_ext

ROOT = Path(__file__).resolve().parent.parent

MODULES = (
    "backup/snapshot/bbolt/database backup/snapshot/bbolt/leaves backup/snapshot/bbolt/pages",
    "backup/snapshot/conversion backup/snapshot/etcd_file",
    "load/accounts load/allocations load/memory load/policy load/scheduler load/tasks",
    "protocol/checksum protocol/chunked protocol/phases protocol/wire",
    "raft/config raft/configuration raft/leader raft/log raft/messages raft/node raft/progress raft/read_only",
    "raft/ready",
    "replica/driver/applier replica/driver/availability replica/driver/commit_lag replica/driver/conf_changes",
    "replica/driver/consensus",
    "replica/driver/fan_out replica/driver/founding replica/driver/headers replica/driver/inbox",
    "replica/driver/leadership replica/driver/log_retention replica/driver/log_writer replica/driver/proposals",
    "replica/driver/reads replica/driver/ready_loop replica/driver/responder replica/driver/status",
    "replica/driver/ticker replica/driver/watches",
    "replica/persistence/catch_up replica/persistence/disk_space replica/persistence/flush replica/persistence/quota",
    "replica/reads/key_reader replica/reads/shared_ranges",
    "replica/runtime/background replica/runtime/conditions replica/runtime/disk_monitor replica/runtime/fail_stop",
    "replica/runtime/timings replica/runtime/wakeup",
    "replica/state/alarms replica/state/entries replica/state/results replica/state/state_machine",
    "server/interceptors/call_checks server/interceptors/call_ends server/api/kv",
    "server/interceptors/request_keys server/interceptors/samples",
    "server/api/watch_sender server/gateway/json_encoder server/member/peer_network",
    "store/engine/backend store/engine/chains store/engine/extents store/engine/history store/engine/segment",
    "store/engine/view",
    "store/lease/lessor",
    "store/mvcc/duplicates store/mvcc/encoding store/mvcc/etcd_records store/mvcc/events store/mvcc/index",
    "store/mvcc/keyspace store/mvcc/ranges store/mvcc/responses store/mvcc/store store/mvcc/txn store/mvcc/validate",
    "store/mvcc/file_order store/mvcc/importer store/mvcc/interval store/mvcc/view store/mvcc/writer",
    "store/wal/extent store/wal/format store/wal/log store/wal/reader",
    "store/watch/backlog store/watch/event store/watch/history store/watch/hub store/watch/index store/watch/lag",
    "store/watch/progress store/watch/queue store/watch/stream",
    "system/disk system/histogram",
    "transport/grpc/app transport/grpc/cancellation transport/grpc/counters transport/grpc/framing",
    "transport/grpc/http2_call transport/grpc/method transport/grpc/multiplexer transport/grpc/request_reader",
    "transport/grpc/requests transport/grpc/stream_responses transport/grpc/unary_call transport/grpc/waiter",
    "transport/http/connection transport/http/frames transport/http/hpack transport/http/http2",
    "transport/http/limits transport/http/requests transport/http/stream",
    "transport/http/tls_transport",
    "transport/peer/codec transport/peer/connection transport/peer/lanes transport/peer/transport",
)
"""The modules to compile. Modules with asynchronous generators are not supported by mypyc, and neither is an attribute
named `_thread` or `_inline`, which becomes a keyword in C. `unsafe` finds other problems."""

SIMULATOR = (
    "raft/succession",
    "replica/state/membership",
    "store/auth/store store/lease/store store/mvcc/attachments store/mvcc/hashing",
    "testing/checkers/history testing/checkers/linearizability testing/checkers/model testing/checkers/responses",
    "testing/workload/operations",
    "simulation/world/calls simulation/clients/workload simulation/cluster simulation/world/disk",
    "simulation/world/hardware simulation/world/host",
    "simulation/invariants/safety simulation/world/machine simulation/world/network simulation/world/observed_wal",
    "simulation/invariants/replacements simulation/invariants/repairs simulation/run simulation/world/scheduler",
    "simulation/world/threads simulation/world/transport simulation/world/trigger",
)
"""Additional modules that a simulation uses. replica/persistence/snapshot_files and simulation/clients/members are
missing because mypyc has compiled them incorrectly."""

MYPY_SETTINGS = f"""
[mypy]
no_site_packages = True
ignore_missing_imports = True
cache_dir = {os.devnull}
mypy_path = stubs
[mypy-raftkv.pb.*,google.*]
ignore_errors = True
"""
"""The generated code depends on the types that mypy finds. It sees no library other than the pinned stubs of protobuf,
so that users get the code that was tested, whatever else they have installed."""

UNITS = 8
"""Number of translation units for all modules. Each parses 1 MB of declarations, but larger ones need more memory."""
PRELUDE = """
#include <Python.h>
#include <CPy.h>
#pragma GCC visibility push(hidden)
#include "__native_internal_raftkv.h"
#pragma GCC visibility pop
"""
"""Declares the library's variables as hidden, which `-fvisibility` does only in the unit that defines them."""
C_FLAGS = ["-fvisibility=hidden", "-fno-plt", "-w", "-Wno-all"]
"""The first two save an indirection in each call. Nobody can act on warnings about generated code. `-w` only hides
them, so the last flag turns off the checks of `-Wall`."""
SKIPPED_PASSES = """
cprop-registers dce dse forward-propagate if-conversion if-conversion2 inline-functions-called-once
ipa-pure-const ipa-reference move-loop-invariants shrink-wrap ssa-backprop ssa-phiopt thread-jumps tree-bit-ccp tree-ccp
tree-ch tree-copy-prop tree-dce tree-dominator-opts tree-dse tree-forwprop tree-fre tree-loop-optimize tree-phiprop
tree-pta tree-reassoc tree-sink tree-slsr tree-sra
"""
"""Passes of gcc's `-O1` that hardly improve the generated code, which mostly calls Python and counts references."""
GCC_FLAGS = [
    *(f"-fno-{name}" for name in SKIPPED_PASSES.split()),
    "--param=ira-max-conflict-table-size=0",
    "-D__builtin_expect(value,expected)=(value)",
    "-ftrack-macro-expansion=0",
    "-Wno-free-nonheap-object",
]
"""Shorten the build: skip those passes, use the simpler register allocation, and drop the branch prediction hints.
The last two flags skip work that only serves warnings. Other compilers may reject any flag in this list."""


def main() -> None:
    """Compile the copy that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, nargs="?", help="has a copy of raftkv; without it, only check the code")
    parser.add_argument("--simulator", action="store_true", help="also compile the modules of the simulation")
    arguments = parser.parse_args()
    check((*MODULES, *SIMULATOR))
    if arguments.directory is None:
        return
    target = arguments.directory.resolve()
    if target == ROOT:
        parser.error("compile a copy: Python would load the extension modules instead of edited sources")
    if problem := missing():
        sys.exit(f"cannot compile: install {problem}")
    print("compiling …", flush=True)
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        compile_modules((*MODULES, *SIMULATOR) if arguments.simulator else MODULES, target)


def pinned() -> dict[str, str]:
    """Return the exact versions of the packages that determine the generated code, by name."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    return dict(one.split("==") for one in project["build-system"]["requires"] if "==" in one)


def c_compiler() -> list[str]:
    """Return the command of the compiler that setuptools uses; empty if Python names none."""
    return shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "")


def compiler_accepts(code: str, *flags: str) -> bool:
    """Return whether the C compiler preprocesses this code with these flags."""
    command = [*c_compiler(), "-E", *flags, "-"]
    return not subprocess.run(command, input=f"{code}\n".encode(), capture_output=True, check=False).returncode


def missing() -> str | None:
    """Return what must be installed to compile extension modules, or None."""
    compiler = c_compiler()
    if not compiler:
        # Python on Windows names none. A `cc` in PATH is not the compiler that setuptools would use there.
        return "Python on Linux or macOS"
    if not shutil.which(compiler[0]):
        return f"a C compiler ({compiler[0]})"
    if not compiler_accepts("#include <Python.h>", "-I", sysconfig.get_path("include")):
        return "the header files of Python and the C library (on Debian: python3-dev)"
    for name, version in pinned().items():
        if version not in [found.version for found in importlib.metadata.distributions(name=name)][:1]:
            return f"{name}=={version}"
    return None


def unsafe(source: str) -> list[int]:
    """Return the lines that mypyc 2.5 compiles incorrectly: `await` in a `finally` block. After such a coroutine has
    raised an exception once, it raises it again whenever it succeeds. `async with` is affected as well."""
    lines = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.AsyncWith):
            lines.append(node.lineno)
        elif isinstance(node, ast.Try | ast.TryStar):
            inside = [part for statement in node.finalbody for part in ast.walk(statement)]
            lines += [part.lineno for part in inside if isinstance(part, ast.Await | ast.Yield | ast.YieldFrom)]
    return lines


def lazy_imports(source: str) -> list[int]:
    """Return the lines with a lazy import. mypyc accepts one, but imports at once."""
    nodes = ast.walk(ast.parse(source))
    return [node.lineno for node in nodes if isinstance(node, ast.Import | ast.ImportFrom) and node.is_lazy]


def check(modules: Sequence[str]) -> None:
    """Exit if compiling would change what one of these modules of the checkout does."""
    for file in paths(modules):
        source = (ROOT / file).read_text(encoding="utf-8")
        if lines := unsafe(source):
            sys.exit(f"{file}:{lines[0]}: mypyc cannot compile an await in a finally block")
        if lines := lazy_imports(source):
            sys.exit(f"{file}:{lines[0]}: a compiled module imports at once: remove `lazy`")


def paths(modules: Sequence[str]) -> list[str]:
    """Return the files of a list such as `MODULES`."""
    return [f"raftkv/{name}.py" for name in " ".join(modules).split()]


def compile_modules(modules: Sequence[str], target: Path) -> None:
    """Add extension modules to `target`, with intermediate files in the current directory. Exit on errors."""
    shutil.copytree(target / "raftkv", "raftkv")
    shutil.copytree(str(importlib.metadata.distribution("types-protobuf").locate_file("google-stubs")), "stubs/google")
    Path("mypy.ini").write_text(MYPY_SETTINGS)
    # mypyc keeps most of its objects to the end, so collections would only cost time, also when the process exits.
    gc.disable()
    library, *shims = mypycify(paths(modules), opt_level="1", debug_level="0", multi_file=True, group_name="raftkv")
    gc.freeze()
    modernize_throw(Path("build/misc_ops.c"))
    build(library, shims, target)


def modernize_throw(runtime: Path) -> None:
    """Make a compiled `await` call `throw(error)`, in this build's copy of mypyc's runtime. Exit if that has changed.

    mypyc 2.5 passes a cancellation on with `throw(type, error, traceback)`, which Python has deprecated. Where
    warnings are errors, the warning would replace the cancellation. The error already has its traceback.
    """
    code, arguments = runtime.read_text(encoding="utf-8"), "(_m, type, value, traceback, NULL)"
    if code.count(arguments) != 1:
        sys.exit(f"mypyc's {runtime.name} has changed: adapt or remove `modernize_throw` in scripts/compile.py")
    runtime.write_text(code.replace(arguments, "(_m, value, NULL)"), encoding="utf-8")


def build(library: Extension, shims: Sequence[Extension], target: Path) -> None:
    """Compile the library with all the code, and the shims: one small extension for each module, which loads it."""
    flags = library.extra_compile_args + C_FLAGS + (GCC_FLAGS if compiler_accepts("", *GCC_FLAGS) else [])

    class ParallelBuild(build_ext):  # type: ignore[misc]  # setuptools has no types
        """Compiles the files of an extension in parallel. setuptools does that only with whole extensions."""

        def build_extension(self, extension: Extension) -> None:
            def compile_unit(source: str) -> str:
                options = {"include_dirs": library.include_dirs, "extra_postargs": flags}
                return str(self.compiler.compile([source], self.build_temp, **options)[0])

            with ThreadPoolExecutor(min(os.process_cpu_count() or 1, 8)) as pool:
                extension.extra_objects += pool.map(compile_unit, extension.sources)
            extension.sources = []
            super().build_extension(extension)

    groups = shim_groups(shims)
    extensions = [Extension(library.name, library_units(library.sources))]
    extensions += [Extension(group[0].name, [shim_unit(group)]) for group in groups]
    setup(
        name="raftkv",
        packages=[],
        ext_modules=extensions,
        cmdclass={"build_ext": ParallelBuild},
        script_args=["--quiet", "build_ext", "--parallel", "2", "--build-lib", str(target)],
    )
    for group in groups:
        built, *copies = (target / (shim.name.replace(".", "/") + EXTENSION_SUFFIXES[0]) for shim in group)
        for copy in copies:
            shutil.copy(built, copy)


def library_units(sources: Sequence[str]) -> list[str]:
    """Combine the library's C files into a few translation units, and return their paths, the largest first."""
    generated = sorted((one for one in sources if "__native" in one), key=os.path.getsize, reverse=True)
    runtime = [one for one in sources if one not in generated]
    prelude = PRELUDE + unoptimized_top_levels()
    units = [write_unit(f"modules{number}", prelude + includes(generated[number::UNITS])) for number in range(UNITS)]
    return [*units, write_unit("runtime", includes(runtime))]


def unoptimized_top_levels() -> str:
    """Return declarations that stop gcc from optimizing the modules' top levels: a fifth of the code, run only once."""
    names = re.findall(r"CPyDef_\w+__top_level__", Path("build/__native_internal_raftkv.h").read_text(encoding="utf-8"))
    return "".join(f'char {name}(void) __attribute__((optimize("O0")));\n' for name in names)


def shim_groups(shims: Sequence[Extension]) -> list[list[Extension]]:
    """Return the fewest groups with distinct entry points, which are named after the last part of a module's name."""
    namesakes: dict[str, list[Extension]] = {}
    for shim in shims:
        namesakes.setdefault(shim.name.rpartition(".")[2], []).append(shim)
    return [list(filter(None, group)) for group in zip_longest(*namesakes.values())]


def shim_unit(shims: Sequence[Extension]) -> str:
    """Combine a group of shims, and return the path. Python chooses the entry point by the module's name."""
    # Every shim also defines this function, which only a compiled `__init__.py` would need.
    parts = (
        f"#define PyInit___init__ unused{number}\n{includes(shim.sources)}#undef PyInit___init__\n"
        for number, shim in enumerate(shims)
    )
    return write_unit(shims[0].name, "".join(parts))


def includes(sources: Sequence[str]) -> str:
    """Return the C code that includes these files."""
    return "".join(f'#include "{source}"\n' for source in sources)


def write_unit(name: str, code: str) -> str:
    """Write a translation unit to the current directory, and return its path."""
    Path(f"{name}.c").write_text(code)
    return f"{name}.c"


if __name__ == "__main__":
    main()
