"""Run a Kubernetes cluster until Ctrl-C. With TEST_CLUSTER=DIRECTORY, tests use it instead of building their own.

Tests of several checkouts can share it, because each has its own namespace and image.
"""

import argparse
import contextlib
import shlex
import signal
from pathlib import Path

from tests.support.nodes.cluster import running_cluster

parser = argparse.ArgumentParser(prog="python -m tests.support.nodes", description=__doc__)
parser.add_argument("directory", type=Path, help="a new directory for the cluster's files and logs")
directory = parser.parse_args().directory.resolve()
with contextlib.suppress(KeyboardInterrupt), running_cluster(directory) as cluster:
    variables = [f"{name}={value}" for name, value in cluster.variables.items()]
    enter = directory / "enter"
    enter.write_text(f'#!/bin/sh\nexec {shlex.join(cluster.command("env"))} -C "$PWD" {shlex.join(variables)} "$@"\n')
    enter.chmod(0o755)
    print(f"The cluster is ready. Try `{enter} kubectl get nodes`, or set TEST_CLUSTER={directory}.", flush=True)
    signal.pause()
