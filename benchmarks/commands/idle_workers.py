"""Count the requests that one job of a queue costs while workers are idle.

The count includes the put, the completion, the worker's return to the line, and all messages on streams.
"""

import argparse
import asyncio
import tempfile
from pathlib import Path

from tests.support.load.idle_workers import MAX_REQUESTS, requests_per_job
from tests.support.programs.servers import serve

EXAMPLES = ("--workers 1 100", "--server etcd")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("--workers", type=int, nargs="+", default=[1, 20, 100, 1000], help="numbers of workers (1 20 100 1000)")
    add("--jobs", type=int, default=20, help="jobs for each number, one at a time (20)")
    add("--server", choices=("raftkv", "etcd"), default="raftkv", help="the kind of the only member (raftkv)")


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status: 1 if the target was missed."""
    missed = False
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base, serve(options.server, Path(base)) as endpoint:
        print("| idle workers | requests for a job | by method |\n|---|---|---|")
        for workers in options.workers:
            sent = asyncio.run(requests_per_job(endpoint, f"queue-{workers}", workers, options.jobs))
            methods = ", ".join(f"{method} {count:.1f}" for method, count in sent.items())
            print(f"| {workers:,} | {sum(sent.values()):.1f} | {methods} |", flush=True)
            missed = missed or sum(sent.values()) > MAX_REQUESTS
    return int(missed)
