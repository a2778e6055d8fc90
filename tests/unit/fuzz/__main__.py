"""Long fuzzing runs: `python -m tests.unit.fuzz [TARGET …] --inputs 1000000`. The exit status is 1 if a problem was
found.

With --guided, the package `atheris` chooses inputs by the code that they reach, as in scripts/fuzz.sh.

If a target such as `tls` fails there, its traceback is in build/fuzz/tls.log and its input in build/fuzz/tls.failed.
The next run tries that input again. With --keep, it joins the corpus that `make test SUITE=slow` replays.

Without --guided, inputs are mutated at random, which finds memory leaks too. The output begins with a seed, which
--seed repeats. A name that does not exist lists the targets.
"""

import argparse
import importlib.util
import logging
import math
import subprocess
import sys
import time
from pathlib import Path

from raftkv.system.progress_bars import progress_bars
from raftkv.system.stdio import run_command
from tests.unit.fuzz.search import HANG_SECONDS, search
from tests.unit.fuzz.target import Target, digest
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
        help="run with atheris, and keep its inputs and logs in this directory",
    )
    options = parser.parse_args()
    # Targets look for logged errors, so these must be created, although they are not printed.
    logging.basicConfig(level=logging.ERROR, handlers=[logging.NullHandler()])
    groups = {"network": [target.name for target in NETWORK]}
    names = [name for given in options.targets or TARGETS for name in groups.get(given, [given])]
    if unknown := set(names) - set(TARGETS):
        parser.error(f"unknown target {', '.join(sorted(unknown))}; choose from network, {', '.join(TARGETS)}")
    if options.guided is not None and importlib.util.find_spec("atheris") is None:
        parser.error("--guided needs atheris: use scripts/fuzz.sh, which installs it")
    seconds = options.seconds / len(names)
    options.inputs = options.inputs or (1_000_000 if math.isinf(seconds) else (1 << 31) - 1)
    print(f"seed {options.seed}", flush=True)
    found = False
    for name in names:
        if options.guided is not None:
            found |= not guided(TARGETS[name], seconds, options)
            continue
        until = time.monotonic() + seconds
        with progress_bars(transient=True) as bars:
            outcome = search(TARGETS[name], options.inputs, options.seed, until=until, bars=bars)
        print(f"{name}: {outcome}", flush=True)
        found |= bool(outcome.failures) or outcome.leaks
        for data, problem in outcome.failures if options.keep else ():
            TARGETS[name].keep(data, problem.splitlines()[-1])
    return int(found)


def guided(target: Target, seconds: float, options: argparse.Namespace) -> bool:
    """Run one target with atheris until its first failure, print the outcome, and return whether it has passed."""
    corpus, log, failed = (options.guided / f"{target.name}{suffix}" for suffix in ("", ".log", ".failed"))
    corpus.mkdir(parents=True, exist_ok=True)
    for number, data in enumerate((*target.seeds, *target.kept())):
        (corpus / f"seed-{number}").write_bytes(data)
    if failed.exists():
        failed.replace(corpus / digest(failed.read_bytes()))
    flags = {
        "max_len": target.max_bytes,
        "runs": options.inputs,
        "seed": options.seed % (1 << 31),
        "max_total_time": 0 if math.isinf(seconds) else math.ceil(seconds),
        "timeout": math.ceil(HANG_SECONDS),
        "exact_artifact_path": failed,
    }
    command = [sys.executable, "-m", "tests.unit.fuzz.guided", target.check.__module__, target.name, str(corpus)]
    command += [f"-{name}={value}" for name, value in flags.items()]
    with log.open("wb") as output:
        status = subprocess.call(command, stdout=output, stderr=output)
    lines = log.read_text(errors="replace").splitlines()
    if status:
        print(f"{target.name}: FAILED; the end of {log}:", *lines[-40:], sep="\n", flush=True)
        if options.keep and failed.exists():
            target.keep(failed.read_bytes(), "Found with coverage guidance.")
    else:
        print(f"{target.name}:", *(line for line in lines if "\tDONE" in line), flush=True)
    return not status


if __name__ == "__main__":
    sys.exit(run_command(main, prefix="fuzz: "))
