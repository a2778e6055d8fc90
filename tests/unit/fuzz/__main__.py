"""Long fuzzing runs: `python -m tests.unit.fuzz [TARGET …] --inputs 1000000`. The exit status is 1 if a problem was
found.

With --guided, as in scripts/fuzz.sh, Hypothesis mutates the inputs that have reached new code. If a target such as
`tls` fails there, its traceback is in build/fuzz/tls.log and its input in build/fuzz/tls.failed. The next run tries
that input again. With --keep, it joins the corpus that `make test SUITE=slow` replays.

Without --guided, inputs are mutated at random, which finds memory leaks too. The output begins with a seed, which
--seed repeats. A name that does not exist lists the targets.
"""

import argparse
import logging
import math
import sys
import time
from pathlib import Path

from raftkv.system.progress_bars import progress_bars
from raftkv.system.stdio import run_command
from tests.unit.fuzz.guided import guided_search
from tests.unit.fuzz.search import search
from tests.unit.fuzz.targets import NETWORK, TARGETS


def main() -> int:
    """Run the targets in turn."""
    parser = argparse.ArgumentParser(prog="python -m tests.unit.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="a name, or `network` (default: all targets)")
    parser.add_argument("--inputs", type=int, help="number of inputs per target (default without --seconds: 1,000,000)")
    parser.add_argument(
        "--seconds", type=float, default=float("inf"), help="total duration, shared equally by the targets"
    )
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--keep", action="store_true", help="add inputs that fail to tests/unit/fuzz/corpus")
    parser.add_argument(
        "--guided",
        type=Path,
        metavar="DIRECTORY",
        help="prefer inputs that reach new code, and keep them and the failures in this directory",
    )
    options = parser.parse_args()
    # Targets look for logged errors, so these must be created, although they are not printed.
    logging.basicConfig(level=logging.ERROR, handlers=[logging.NullHandler()])
    groups = {"network": [target.name for target in NETWORK]}
    names = [name for given in options.targets or TARGETS for name in groups.get(given, [given])]
    if unknown := set(names) - set(TARGETS):
        parser.error(f"unknown target {', '.join(sorted(unknown))}; choose from network, {', '.join(TARGETS)}")
    seconds = options.seconds / len(names)
    options.inputs = options.inputs or (1_000_000 if math.isinf(seconds) else (1 << 31) - 1)
    print(f"seed {options.seed}", flush=True)
    found = False
    for name in names:
        until = time.monotonic() + seconds
        if options.guided is None:
            with progress_bars(transient=True) as bars:
                outcome = search(TARGETS[name], options.inputs, options.seed, until=until, bars=bars)
        else:
            outcome = guided_search(TARGETS[name], options.inputs, options.seed, options.guided / name, until=until)
            for data, problem in outcome.failures:
                (options.guided / f"{name}.failed").write_bytes(data)
                (options.guided / f"{name}.log").write_text(problem)
                print(f"{name} {data!r}\n{problem}")
        print(f"{name}: {outcome}", flush=True)
        found |= bool(outcome.failures) or outcome.leaks
        for data, problem in outcome.failures if options.keep else ():
            TARGETS[name].keep(data, problem.splitlines()[-1])
    return int(found)


if __name__ == "__main__":
    sys.exit(run_command(main, prefix="fuzz: "))
