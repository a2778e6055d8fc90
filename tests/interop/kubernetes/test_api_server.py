"""Two API servers of Kubernetes store custom resources in three members, over TLS.

One serves reads and watches from its cache, like every API server by default, the other directly from raftkv.
The newest release has to be built, so its tests are soak tests.

Guarantees: unique-revisions, runs-kubernetes.
"""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
import yaml

from raftctl.kubernetes.compression import decompress
from raftctl.kubernetes.yaml import dump
from raftkv.client._core.tls import ClientTls
from tests.support.builders.registry import check_objects
from tests.support.builders.restoring import raftctl, restore_flags
from tests.support.certificates import Authority
from tests.support.folders import manage, sole_member
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.kubernetes import AMBIGUOUS_TEXTS, PREFIX, ApiServer, Object, Release, newest, packaged
from tests.support.programs.processes import START_SECONDS, Cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.widgets import DEFINITION, DEFINITIONS, WIDGETS, widget

pytestmark = pytest.mark.timeout(1800)
"""The first soak run on a machine builds the newest server."""

STORED = PREFIX + "/example.com/widgets/{}/{}"
COMPRESSION = """
apiVersion: apiserver.config.k8s.io/v1alpha1
kind: StorageCompressionConfiguration
compressionResources: [{resources: ["*.*"], algorithm: Deflate, minSize: 64}]
"""
END = "end"
type Change = tuple[int, str, int]
"""Resource version, name and size of a widget."""
TIMING = ("--heartbeat-interval", "300", "--election-timeout", "3000")
"""Watches end after three election timeouts without a leader. A busy machine elects one within this time."""


def name_of(found: Object) -> str:
    return str(found["metadata"]["name"])


def version_of(found: Object) -> int:
    return int(found["metadata"]["resourceVersion"])


class Kubernetes:
    """The cluster of members and the API servers on it."""

    def __init__(self, directory: Path, release: Release) -> None:
        certificates = Authority(directory / "pki")
        certificate, key = certificates.issue("member")
        tls = ("--cert-file", str(certificate), "--key-file", str(key), "--trusted-ca-file", str(certificates.file))
        self.cluster = Cluster(
            directory,
            3,
            *tls,
            *TIMING,
            *STORE_FLAGS,
            tls=ClientTls(ca=certificates.file, certificate=certificate, key=key),
        )
        endpoints = ",".join(f"https://{member.endpoint}" for member in self.cluster.members)
        self.cached = ApiServer(directory / "cached", certificates, endpoints, release=release)
        self.direct = ApiServer(directory / "direct", certificates, endpoints, "--watch-cache=false", release=release)
        self.servers = (self.cached, self.direct)
        self.certificates, self.endpoints, self.release = certificates, endpoints, release
        self.client_flags = (
            *("--endpoints", endpoints, "--cacert", str(certificates.file)),
            *("--cert", str(certificate), "--key", str(key), *LONG_TIMEOUTS),
        )

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            stack.callback(self.cluster.close)
            self.cluster.start()
            for server in self.servers:
                stack.enter_context(server.running())
            assert self.cached.call("POST", DEFINITIONS, DEFINITION)[0] == 201
            for server in self.servers:
                server.wait_for(WIDGETS.format("default"))
            yield


@pytest.fixture(scope="module", params=[packaged, pytest.param(newest, marks=pytest.mark.soak)])
def kubernetes(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Kubernetes]:
    made = Kubernetes(tmp_path_factory.mktemp("kubernetes"), request.param)
    with made.running():
        yield made
        check_objects(*made.client_flags)


@pytest.fixture(params=["cached", "direct"])
def server(kubernetes: Kubernetes, request: pytest.FixtureRequest) -> ApiServer:
    found: ApiServer = getattr(kubernetes, request.param)
    return found


def test_kube_apiserver_works_with_generated_credentials(tmp_path: Path) -> None:
    with sole_member(tmp_path, *STORE_FLAGS) as root:
        assert manage(tmp_path, "grant", "kubernetes", "--root").status == 0
        files = {"cafile": "ca.crt", "certfile": "tls.crt", "keyfile": "tls.key"}
        flags = [f"--etcd-{flag}={tmp_path}/users/kubernetes/{name}" for flag, name in files.items()]
        plane = ControlPlane(tmp_path / "plane", (tmp_path / "users/kubernetes/endpoints").read_text().strip())
        with plane.api_server(*flags):
            plane.kubectl("create", "namespace", "shop")
        assert root.get("/registry/namespaces/shop")


def test_resources_are_created_patched_listed_and_deleted(server: ApiServer, request: pytest.FixtureRequest) -> None:
    widgets = WIDGETS.format(request.node.callspec.id)
    names = [f"widget-{number:02d}" for number in range(25)]
    for name in names:
        assert server.call("POST", widgets, widget(name))[0] == 201
    assert server.call("POST", widgets, widget(names[0]))[1]["reason"] == "AlreadyExists"
    status, patched = server.call("PATCH", f"{widgets}/{names[3]}", {"spec": {"size": 3}})
    assert (status, patched["spec"]) == (200, {"size": 3})

    # A list in pages shows one revision, whatever changes meanwhile.
    pages = [server.call("GET", widgets, limit=10)[1]]
    assert server.call("DELETE", f"{widgets}/{names[20]}")[0] == 200
    while proceed := pages[-1]["metadata"].get("continue"):
        pages.append(server.call("GET", widgets, limit=10, **{"continue": proceed})[1])
    assert [name_of(item) for page in pages for item in page["items"]] == names
    assert [page["metadata"].get("remainingItemCount") for page in pages] == [15, 5, None]
    assert len({version_of(page) for page in pages}) == 1

    del names[20]
    with server.watch(
        widgets, sendInitialEvents="true", allowWatchBookmarks="true", resourceVersionMatch="NotOlderThan"
    ) as events:
        streamed = [next(events) for _ in names]
        assert [(event["type"], name_of(event["object"])) for event in streamed] == [("ADDED", name) for name in names]
        assert streamed[3]["object"]["spec"] == {"size": 3}
        bookmark = next(events)
    assert bookmark["type"] == "BOOKMARK"
    assert bookmark["object"]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}


def test_an_update_of_an_older_version_is_a_conflict(kubernetes: Kubernetes) -> None:
    widgets = WIDGETS.format("conflict")
    _, created = kubernetes.cached.call("POST", widgets, widget("w"))
    path = f"{widgets}/w"
    status, updated = kubernetes.direct.call("PUT", path, {**created, "spec": {"size": 1}})
    assert (status, updated["spec"]) == (200, {"size": 1})
    for server in kubernetes.servers:
        status, refused = server.call("PUT", path, {**created, "spec": {"size": 2}})
        assert (status, refused["reason"]) == (409, "Conflict")
        assert server.call("GET", path)[1] == updated


@pytest.mark.parametrize(
    ("kubernetes", "cbor", "compressed"),
    [
        # Compression needs Kubernetes 1.38.
        (packaged, True, False),
        *(pytest.param(newest, *one, marks=pytest.mark.soak) for one in [(True, False), (False, True), (True, True)]),
    ],
    indirect=["kubernetes"],
    scope="module",
)
def test_raftctl_repairs_an_object_in_each_encoding(
    kubernetes: Kubernetes, tmp_path: Path, cbor: bool, compressed: bool
) -> None:
    """raftctl shows what one API server has stored, and all API servers read what raftctl writes."""
    flags = [f"--feature-gates=CBORServingAndStorage={cbor}", "--watch-cache=false"]
    if compressed:
        (tmp_path / "compression").write_text(COMPRESSION)
        flags += ["--storage-compression-config", str(tmp_path / "compression"), "--min-compatibility-version=1.38"]
    writer = ApiServer(
        tmp_path / "writer", kubernetes.certificates, kubernetes.endpoints, *flags, release=kubernetes.release
    )
    namespace = f"encoded-{cbor:d}{compressed:d}"
    widgets, key, file = WIDGETS.format(namespace), STORED.format(namespace, "w"), tmp_path / "widget.yaml"
    spec = {"size": 1, "text": "ü<" * 500, "numbers": [-(2**63), 1.5, 0.1, 1e19], "empty": [None, {}, [], "", False]}
    with writer.running(), kubernetes.cluster.client() as client:
        writer.wait_for(widgets)
        status, created = writer.call("POST", widgets, widget("w") | {"spec": spec})
        assert status == 201, created
        stored = client.get(key).value
        assert stored.startswith(b"\0k8s\1" if compressed else b"\xd9\xd9\xf7")
        shown = raftctl(*kubernetes.client_flags, "get", key, "-w", "yaml").stdout.decode()
        assert yaml.safe_load(shown) == created

        file.write_text(shown.replace("  size: 1\n", "  size: 2\n"))
        done = raftctl(*kubernetes.client_flags, "put", key, "-f", str(file))
        assert done.returncode == 0, done.stderr
        repaired = client.get(key).value
        assert repaired[:5] == stored[:5]
        assert decompress(repaired).startswith(b"\xd9\xd9\xf7" if cbor else b"{")
        for server in (writer, *kubernetes.servers):
            assert server.call("GET", f"{widgets}/w")[1]["spec"] == spec | {"size": 2}


def test_the_api_server_reads_every_string_that_raftctl_prints(kubernetes: Kubernetes) -> None:
    """The strings are all that have up to four characters of numbers, and others that YAML treats specially."""
    texts = ["".join(some) for count in range(5) for some in itertools.product("01_+-.ebxo:", repeat=count)]
    sent = widget("yaml") | {"spec": {"texts": {text: text for text in (*texts, *AMBIGUOUS_TEXTS)}}}
    status, created = kubernetes.direct.call("POST", WIDGETS.format("yaml"), dump(sent), dryRun="All")
    assert status == 201, created
    assert created["spec"] == sent["spec"]


def test_no_event_is_lost_when_each_member_is_killed(kubernetes: Kubernetes) -> None:
    """The leader is killed first. Each API server loses its watch at least once, in the midst of writes."""
    widgets, cluster = WIDGETS.format("events"), kubernetes.cluster
    written: list[Change] = []
    ended = threading.Event()

    def write(name: str) -> None:
        """Patch a widget through both API servers in turn."""
        for size in itertools.count(1):
            patch = {"spec": {"size": size}}
            status, found = kubernetes.servers[size % 2].call("PATCH", f"{widgets}/{name}", patch)
            # If a member is lost, the outcome of a write may be unknown.
            assert status == 200 or status >= 500, found
            if status == 200:
                written.append(change(found))
                if ended.is_set():
                    return

    def wait_for_writes() -> None:
        deadline, target = time.monotonic() + START_SECONDS, len(written) + 20
        while len(written) < target:
            assert time.monotonic() < deadline
            time.sleep(0.01)

    names = ["a", "b", "c", "d"]
    created = [kubernetes.cached.call("POST", widgets, widget(name))[1] for name in names]
    leader = cluster.leader()
    with ThreadPoolExecutor() as pool:
        watching = [pool.submit(changes, server, widgets, version_of(created[-1])) for server in kubernetes.servers]
        writing = [pool.submit(write, name) for name in names]
        try:
            for member in (leader, *cluster.serving_members(leader)):
                wait_for_writes()
                member.kill()
                wait_for_writes()
                member.start()
                cluster.wait_ready(member)
        finally:
            ended.set()
            wait(writing)
            kubernetes.cached.call("POST", widgets, widget(END))
        for writer in writing:
            writer.result()
        received = [watch.result() for watch in watching]

    with cluster.client() as client:
        stored = client.range(prefix=STORED.format("events", "")).items
    for seen in received:
        revisions = [revision for revision, _, _ in seen]
        assert revisions == sorted(set(revisions))
        assert set(written) <= set(seen)
        # raftkv counts the changes of a key: its creation, and one for each event.
        assert len(seen) == sum(kv.version - 1 for kv in stored)


def change(found: Object) -> Change:
    return version_of(found), name_of(found), found["spec"]["size"]


def changes(server: ApiServer, path: str, version: int) -> list[Change]:
    """Return all changes after a resource version up to the widget END, and resume as clients of Kubernetes do."""
    seen: list[Change] = []
    while True:
        with server.watch(path, resourceVersion=version) as events:
            for event in events:
                if event["type"] == "ERROR":
                    # After this error, a client would have to list everything again.
                    assert event["object"]["code"] != 410, event
                    break
                if name_of(event["object"]) == END:
                    return seen
                seen.append(change(event["object"]))
                version = version_of(event["object"])


def test_api_servers_go_on_with_a_restored_store(kubernetes: Kubernetes, tmp_path: Path) -> None:
    """A restore without flags. The API servers are not even restarted."""
    widgets, cluster = WIDGETS.format("restored"), kubernetes.cluster
    assert kubernetes.cached.call("POST", widgets, widget("saved"))[0] == 201
    backup = tmp_path / "backup.db"
    with cluster.client() as client:
        client.admin.save_snapshot(backup)
    _, lost = kubernetes.cached.call("POST", widgets, widget("lost"))
    assert kubernetes.cached.call("DELETE", f"{widgets}/saved")[0] == 200

    for place, member in enumerate(cluster.members):
        member.kill()
        # The cluster outlives this test and its `tmp_path`.
        member.set_flag("--data-dir", f"{member.data}-restored")
        done = raftctl("snapshot", "restore", str(backup), *restore_flags(cluster, place))
        assert done.returncode == 0, done.stderr
    cluster.start()
    for server in kubernetes.servers:
        deadline = time.monotonic() + START_SECONDS
        while [name_of(item) for item in server.call("GET", widgets)[1].get("items", [])] != ["saved"]:
            assert time.monotonic() < deadline
            time.sleep(0.1)
        # Clients are told to list everything again, too.
        with server.watch(widgets, resourceVersion=version_of(lost)) as events:
            (event,) = events
        assert (event["type"], event["object"]["code"]) == ("ERROR", 410)
