"""The shared part of the commands that compare etcd and raftkv in one situation, such as a failover."""

import argparse
import json
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.servers.contenders import ETCD, PLAIN, missing, versions
from tests.support.load.machine import describe

CONTENDERS = (ETCD, PLAIN)

type Report = tuple[dict[str, Any], list[str]]
"""The results as fields of a JSON object, and as lines of text."""


def add_json_flag(parser: argparse.ArgumentParser) -> None:
    """Add the flag that `run` reads."""
    parser.add_argument("--json", action="store_true", help="print all results as JSON")


def run(options: argparse.Namespace, compare: Callable[[argparse.Namespace, Path], Report]) -> int:
    """Call `compare` with the options and a temporary directory, and print its results. Return the exit status."""
    if absent := missing(CONTENDERS):
        print(absent, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base:
        machine = describe(Path(base), versions(CONTENDERS))
        fields, lines = compare(options, Path(base))
    if options.json:
        print(json.dumps({"machine": machine, **fields}, indent=1))
    else:
        print(*(f"{name}: {value}" for name, value in machine.items()), *lines, sep="\n")
    return 0
