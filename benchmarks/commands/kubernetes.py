"""Measure how fast a Kubernetes API server creates objects, on etcd and on raftkv.

All connections use TLS. The compiled form is included if it has been built.
"""

import argparse
import contextlib
import http.client
import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.comparison import Report, add_json_flag, run
from benchmarks.servers import engines
from benchmarks.servers.contenders import ETCD, FORMS
from tests.support.certificates import Authority
from tests.support.load.tls import certificates
from tests.support.programs.kubernetes import ADMINISTRATOR, ApiServer
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.widgets import DEFINITION, DEFINITIONS, WIDGETS, widget

EXAMPLES = ("--members 3",)
CLIENTS, OBJECTS, ROUNDS = 8, 3000, 3


def create(server: ApiServer, namespace: str) -> float:
    """Create objects of 1 KB from several clients, and return how many per second."""

    def work(client: int) -> None:
        connection = http.client.HTTPSConnection(*server.address, context=server.context, timeout=CALL_SECONDS)
        for number in range(OBJECTS // CLIENTS):
            made = widget(f"widget-{client}-{number}")
            made["spec"]["text"] = "x" * 1024
            headers = {**ADMINISTRATOR, "Content-Type": "application/json"}
            connection.request("POST", WIDGETS.format(namespace), json.dumps(made), headers)
            response = connection.getresponse()
            assert (response.status, response.read()[:1]) == (201, b"{")
        connection.close()

    started = time.perf_counter()
    with ThreadPoolExecutor(CLIENTS) as clients:
        list(clients.map(work, range(CLIENTS)))
    return OBJECTS / (time.perf_counter() - started)


def measure(members: int, directory: Path) -> dict[str, list[tuple[float, float]]]:
    """Return each engine's rounds: the objects per second, and the members' CPU time per object in µs."""
    directory.mkdir()
    authority = Authority(directory / "pki")
    contenders = [ETCD, *(form for form in FORMS.values() if form.directory.exists())]
    with contextlib.ExitStack() as stack:
        servers = {}
        for one in contenders:
            engine = stack.enter_context(engines.running(one, members, directory / one.name, tls=True))
            endpoints = ",".join(member.endpoint for member in engine.members)
            trust = f"--etcd-cafile={certificates() / 'ca.crt'}"
            server = servers[engine] = ApiServer(directory / f"server-{one.name}", authority, endpoints, trust)
            stack.enter_context(server.running())
            assert server.call("POST", DEFINITIONS, DEFINITION)[0] == 201
            server.wait_for(WIDGETS.format("default"))
            create(server, "warm-up")
        figures: dict[str, list[tuple[float, float]]] = {one.name: [] for one in contenders}
        for number in range(ROUNDS):
            for engine, server in servers.items():
                engines.settle(*servers)
                before = engine.cpu_seconds()
                rate = create(server, f"round-{number}")
                figures[engine.kind].append((rate, (engine.cpu_seconds() - before) / OBJECTS * 1e6))
    return figures


def compare(options: argparse.Namespace, base: Path) -> Report:
    """Measure all engines in clusters of each size."""
    figures = {
        f"{name}, cluster of {size}": rounds
        for size in options.members
        for name, rounds in measure(size, base / str(size)).items()
    }
    lines = []
    for name, rounds in figures.items():
        rates, cpu = zip(*rounds, strict=True)
        lines.append(
            f"{name}: {statistics.median(rates):.0f} objects/s ({min(rates):.0f} to {max(rates):.0f}), "
            f"{statistics.median(cpu):.0f} µs of the members' CPU time each"
        )
    return {"rounds": figures}, lines


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument("--members", type=int, nargs="+", default=[1, 3], help="sizes of the clusters (1 3)")
    add_json_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    return run(options, compare)
