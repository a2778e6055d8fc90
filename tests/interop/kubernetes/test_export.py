"""`raftctl export` and `import` move what a real API server wrote between etcd and raftkv, without changing a byte.

Guarantees: runs-kubernetes.
"""

import base64
import contextlib
import json
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.support.builders.registry import check_objects
from tests.support.builders.sample_registry import PASSWORD, SAMPLE, create_application
from tests.support.programs import zygote
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, etcdctl
from tests.support.programs.servers import serve

pytestmark = required

EVENT = """
apiVersion: v1
kind: Event
metadata: {name: opened, namespace: shop}
involvedObject: {kind: Service, name: web, namespace: shop}
"""


def raftctl(endpoint: str, *arguments: str, stdin: bytes = b"") -> bytes:
    result = zygote.raftctl("--endpoints", endpoint, *LONG_TIMEOUTS, *arguments, stdin=stdin)
    assert result.status == 0, result.stderr
    return result.stdout


def stored(endpoint: str) -> list[tuple[bytes, bytes, bool]]:
    """Return each key, its value and whether it has a lease. etcdctl reads them, so no code of the export is used."""
    result = etcdctl("--endpoints", endpoint, *LONG_TIMEOUTS, "get", "/registry/", "--prefix", "-w", "json")
    kvs = json.loads(result.stdout)["kvs"]
    return [(base64.b64decode(kv["key"]), base64.b64decode(kv.get("value", "")), "lease" in kv) for kv in kvs]


@pytest.mark.parametrize(
    ("home", "other", "serves_copy"),
    [
        ("etcd", "raftkv", False),
        pytest.param("etcd", "raftkv", True, marks=pytest.mark.soak),
        pytest.param("raftkv", "etcd", True, marks=pytest.mark.soak),
    ],
)
def test_the_registry_of_an_api_server_goes_there_and_back(
    tmp_path: Path, home: str, other: str, serves_copy: bool
) -> None:
    with contextlib.ExitStack() as stack:
        first, second, third = (
            stack.enter_context(serve(kind, tmp_path / str(number), flags=STORE_FLAGS))
            for number, kind in enumerate((home, other, home))
        )
        plane = ControlPlane(tmp_path / "kubernetes", first)
        objects = ("--namespace=shop", "deployments,services,configmaps,secrets,events")
        with plane.api_server("--authorization-mode=RBAC"):
            create_application(plane)
            plane.kubectl("create", "--validate=false", "--filename=-", stdin=EVENT)
            before = plane.get(*objects)["items"] if serves_copy else []
        check_objects("--endpoints", first, "--encryption-config", str(plane.encryption))
        written = stored(first)
        assert len(written) > 150
        assert {value[:4] for _, value, _ in written} == {b"k8s\0", b'{"ki', b"k8s:"}
        assert any(has_lease for _, _, has_lease in written)

        for source, destination in ((first, second), (second, third)):
            raftctl(destination, "import", stdin=raftctl(source, "export", "/registry/"))
            assert stored(destination) == written

        if serves_copy:
            copy = ControlPlane(tmp_path / "copy", second)
            with copy.api_server("--authorization-mode=RBAC"):
                after = copy.get(*objects)["items"]
            for item in (*before, *after):
                del item["metadata"]["resourceVersion"]
            assert after == before != []


def test_the_sample_is_small_and_has_no_real_secret(tmp_path: Path) -> None:
    assert SAMPLE.stat().st_size < 300_000
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        raftctl(endpoint, "import", str(SAMPLE))
        values = {item.key: item.value for item in client.scan(prefix="")}
    assert [key for key in values if "/secrets/" in key] == ["/registry/secrets/shop/database"]
    assert PASSWORD.encode() in values["/registry/secrets/shop/database"]
    # "eyJhbGci" begins a JSON Web Token.
    assert not [key for key, value in values.items() if b"PRIVATE KEY" in value or b"eyJhbGci" in value]
