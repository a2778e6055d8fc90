"""How fast an API server of Kubernetes creates objects on raftkv and on etcd, one after the other.

All connections use TLS. The compiled form is included if `make compiled` was run before.
"""

import contextlib
import http.client
import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from benchmarks.servers import engines
from benchmarks.servers.contenders import ETCD, FORMS
from tests.support import etcd_programs
from tests.support.certificates import Authority
from tests.support.kubernetes import ADMINISTRATOR, ApiServer
from tests.support.load.tls import certificates
from tests.support.processes import CALL_SECONDS
from tests.support.widgets import DEFINITION, DEFINITIONS, WIDGETS, widget

pytestmark = [pytest.mark.soak, etcd_programs.required, pytest.mark.timeout(1800)]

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


@pytest.mark.parametrize("members", [1, 3])
def test_objects_created_per_second(tmp_path: Path, members: int) -> None:
    authority = Authority(tmp_path / "pki")
    contenders = [ETCD, *(form for form in FORMS.values() if form.directory.exists())]
    with contextlib.ExitStack() as stack:
        servers = {}
        for one in contenders:
            engine = stack.enter_context(engines.running(one, members, tmp_path / one.name, tls=True))
            endpoints = ",".join(member.endpoint for member in engine.members)
            trust = f"--etcd-cafile={certificates() / 'ca.pem'}"
            server = servers[engine] = ApiServer(tmp_path / f"server-{one.name}", authority, endpoints, trust)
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
    print()
    for name, found in figures.items():
        rates, cpu = zip(*found, strict=True)
        print(
            f"{name}, cluster of {members}: {statistics.median(rates):.0f} objects/s "
            f"({min(rates):.0f} to {max(rates):.0f}), {statistics.median(cpu):.0f} µs of the members' CPU time each"
        )
