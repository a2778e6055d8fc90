"""Long fuzzing runs: `python -m tests.unit.fuzz [TARGET …] --inputs 1000000`. The exit status is 1 if a problem was
found.

With --guided, the package `atheris` chooses inputs by the code that they reach (docs/guides/fuzzing.md).
"""

import argparse
import importlib.util
import logging
import sys
import time
from pathlib import Path

from raftkv.system.progress_bars import progress_bars
from raftkv.system.stdio import run_command


def main() -> int:
    """Run the targets in turn."""
    parser = argparse.ArgumentParser(prog="python -m tests.unit.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="default: all targets")
    parser.add_argument(
        "--inputs", type=int, default=1_000_000, help="number of inputs per target (default: 1,000,000)"
    )
    parser.add_argument("--seconds", type=float, default=float("inf"), help="maximum duration per target")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--keep", action="store_true", help="add inputs that fail to tests/unit/fuzz/corpus")
    parser.add_argument(
        "--guided",
        type=Path,
        metavar="DIRECTORY",
        help="run one target with atheris, which keeps its corpus in this directory",
    )
    options = parser.parse_args()
    logging.basicConfig(level=logging.CRITICAL)
    if options.guided is not None:
        if len(options.targets) != 1:
            parser.error("--guided takes one target")
        if importlib.util.find_spec("atheris") is None:
            parser.error("--guided needs atheris: .venv/bin/python -m pip install atheris")
        return guided(options)
    from tests.unit.fuzz.search import search
    from tests.unit.fuzz.targets import TARGETS

    unknown = set(options.targets) - set(TARGETS)
    if unknown:
        parser.error(f"unknown target {', '.join(sorted(unknown))}; choose from {', '.join(TARGETS)}")
    print(f"seed {options.seed}")
    found = False
    for name in options.targets or TARGETS:
        until = time.monotonic() + options.seconds
        with progress_bars(transient=True) as bars:
            outcome = search(TARGETS[name], options.inputs, options.seed, until=until, bars=bars)
        print(f"{name}: {outcome}", flush=True)
        found |= bool(outcome.failures) or outcome.leaks
        for data, problem in outcome.failures if options.keep else ():
            TARGETS[name].keep(data, problem.splitlines()[-1])
    return int(found)


def guided(options: argparse.Namespace) -> int:
    """Run one target with atheris, which never returns."""
    import atheris

    with atheris.instrument_imports(include=["raftkv"]):
        from tests.unit.fuzz.targets import TARGETS
    target = TARGETS[options.targets[0]]
    options.guided.mkdir(parents=True, exist_ok=True)
    for number, data in enumerate((*target.seeds, *target.kept())):
        (options.guided / f"seed-{number}").write_bytes(data)
    flags = [f"-max_len={target.max_bytes}", f"-runs={options.inputs}", f"-seed={options.seed % (1 << 31)}"]
    if options.seconds != float("inf"):
        flags.append(f"-max_total_time={options.seconds:.0f}")
    atheris.Setup([sys.argv[0], *flags, str(options.guided)], target.check)
    atheris.Fuzz()
    return 0


if __name__ == "__main__":
    sys.exit(run_command(main, prefix="fuzz: "))
