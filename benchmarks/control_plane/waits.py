"""The phases that time consistent reads and kubectl. Each API server runs without controllers, beside steady writes."""

import contextlib
import itertools
import json
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from benchmarks.control_plane.members import Figures, Members, client_flags
from benchmarks.control_plane.rest_client import connection
from benchmarks.control_plane.workload import deployment
from tests.support.certificates import Authority
from tests.support.load.errors import CheckFailed
from tests.support.programs import kubernetes, widgets
from tests.support.programs.control_plane import Kubectl, write_config
from tests.support.programs.kubernetes import ApiServer, Object

PHASES = ("reads", "kubectl")
READ_SECONDS = 1.5
"""Duration of each series of reads."""
PAUSE_SECONDS = 0.025
WRITES_PER_SECOND = 50
OBJECTS = 100
WIDGETS = widgets.WIDGETS.format("reads")
"""The path of the reads. Its namespace is not that of kubectl's objects."""
GADGETS = WIDGETS.replace("widgets", "gadgets")
GADGET = {"apiVersion": "example.com/v1", "kind": "Gadget", "metadata": {"generateName": "gadget-"}}
READS = {"LIST": WIDGETS, "GET": f"{WIDGETS}/read"}


class Server(NamedTuple):
    """A release of the API server."""

    name: str
    release: kubernetes.Release
    verbs: tuple[str, ...]
    """The consistent reads that it serves from its watch cache."""
    kind: str
    """The kind of object that kubectl uses."""
    manifest: Callable[[str], Object]


SERVERS = (
    Server("kube-apiserver 1.34", kubernetes.packaged, ("LIST",), "Deployments", deployment),
    Server("apiextensions-apiserver 1.38", kubernetes.newest, ("LIST", "GET"), "Widgets", widgets.widget),
)


def measure(members: Members, phases: tuple[str, ...], directory: Path, scale: float) -> dict[str, Figures]:
    """Return the figures of those of `phases` that are in `PHASES`. A figure's name is its title and its unit."""
    found: dict[str, Figures] = {phase: {} for phase in PHASES if phase in phases}
    for number, server in enumerate(SERVERS if found else ()):
        with _running(server, members, directory / f"api-{number}") as config:
            for phase, figures in found.items():
                with _steady_writes(config):
                    figures |= (_reads if phase == "reads" else _kubectl)(server, config, scale)
    members.revision()  # Raises an error after an election.
    return found


def _reads(server: Server, config: Path, scale: float) -> Figures:
    figures = {}
    with connection(config) as send:
        preludes: dict[str, Callable[[], object]] = {
            "25 ms after the last": lambda: time.sleep(PAUSE_SECONDS),
            "after a write to another kind": lambda: send("POST", GADGETS, GADGET),
        }
        for verb, (when, prelude) in itertools.product(server.verbs, preludes.items()):
            send("GET", READS[verb])
            times: list[float] = []
            end = time.monotonic() + READ_SECONDS * scale
            while not times or time.monotonic() < end:
                prelude()
                begin = time.monotonic()
                send("GET", READS[verb])
                times.append(time.monotonic() - begin)
            figures[f"mean time of a {verb} {when}, {server.name} (ms)"] = 1000 * statistics.fmean(times)
    return figures


def _kubectl(server: Server, config: Path, scale: float) -> Figures:
    kubectl, figures = Kubectl(config), {}
    objects = [server.manifest(f"app-{number}") for number in range(max(1, round(OBJECTS * scale)))]
    manifests = "\n".join(map(json.dumps, objects))
    # Fill kubectl's cache of the server's resource types.
    kubectl.kubectl("get", server.kind)
    for command, argument in (("apply", "--filename=-"), ("describe", server.kind)):
        begin = time.monotonic()
        output = kubectl.kubectl(command, argument, stdin=manifests)
        figures[f"`kubectl {command}` of {len(objects)} {server.kind}, {server.name} (s)"] = time.monotonic() - begin
        if not all(one["metadata"]["name"] in output for one in objects):
            raise CheckFailed(f"kubectl {command} omitted objects:\n{output}")
    return figures


@contextlib.contextmanager
def _steady_writes(config: Path) -> Iterator[None]:
    """Create Gadgets until the block ends, so that the store's revision moves beyond that of the other kinds."""
    done = threading.Event()

    def write() -> None:
        with connection(config) as send:
            due = time.monotonic()
            while not done.wait(due - time.monotonic()):
                send("POST", GADGETS, GADGET)
                due += 1 / WRITES_PER_SECOND

    with ThreadPoolExecutor(1) as thread:
        writer = thread.submit(write)
        try:
            yield
        finally:
            done.set()
        writer.result()


@contextlib.contextmanager
def _running(server: Server, members: Members, directory: Path) -> Iterator[Path]:
    """Run an API server with the kinds Widget and Gadget, and yield its kubeconfig file."""
    authority = Authority(directory)
    flags = *client_flags(), f"--etcd-prefix=/{directory.name}"
    api = ApiServer(directory / "server", authority, members.endpoints, *flags, release=server.release)
    certificate, key = map(str, authority.issue("admin", organization="system:masters"))
    config = directory / "kubeconfig"
    user = {"client-certificate": certificate, "client-key": key}
    write_config(config, "https://{}:{}".format(*api.address), authority.file, user)
    with api.running(), connection(config) as send:
        gadgets = json.loads(json.dumps(widgets.DEFINITION).replace("widget", "gadget").replace("Widget", "Gadget"))
        for definition in (widgets.DEFINITION, gadgets):
            send("POST", widgets.DEFINITIONS, definition)
        for path in (WIDGETS, GADGETS):
            api.wait_for(path)
        send("POST", WIDGETS, widgets.widget("read"))
        if server.release is kubernetes.newest:
            _cache_discovery(Kubectl(config), api)
        yield config


def _cache_discovery(kubectl: Kubectl, api: ApiServer) -> None:
    """Fill kubectl's cache of resource types, because apiextensions-apiserver alone does not serve /apis."""
    version = {"groupVersion": "example.com/v1", "version": "v1"}
    group = {"name": "example.com", "versions": [version], "preferredVersion": version}
    cache = Path(kubectl.variables["KUBECACHEDIR"], "discovery", "{}_{}".format(*api.address))
    (cache / "example.com/v1").mkdir(parents=True)
    (cache / "example.com/v1/serverresources.json").write_text(json.dumps(api.call("GET", "/apis/example.com/v1")[1]))
    groups = {"apiVersion": "v1", "kind": "APIGroupList", "groups": [group]}
    (cache / "servergroups.json").write_text(json.dumps(groups))
