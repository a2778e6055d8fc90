"""Follows docs/kubernetes.md#repair-from-the-store under a control plane, and checks each result through the API.

Guarantees: runs-kubernetes.
"""

import json
import re
import time
from pathlib import Path

import pytest

from raftkv.backup.archive import format_time
from raftkv.client import Client
from raftkv.testing import until
from tests.interop.kubernetes.repair_guide import BLOCKS, SAVE, STORAGE, WIDGETS, Namespace
from tests.support.builders.registry import check_objects
from tests.support.builders.sample_registry import create_application
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS
from tests.support.programs.servers import KINDS, serve

pytestmark = pytest.mark.soak

PORT_REPAIR_SECONDS = 180


@pytest.mark.parametrize("kind", KINDS)
def test_the_repairs_of_single_objects(tmp_path: Path, kind: str) -> None:
    with serve(kind, tmp_path, flags=STORE_FLAGS) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        plane = ControlPlane(tmp_path / "kubernetes", endpoint)
        shop, stage = (Namespace(plane, name, tmp_path, endpoint) for name in ("shop", "stage"))
        with plane.api_server(), plane.controller_manager():
            create_application(plane)
            shop.kubectl("create", "secret", "generic", "login", "--from-literal=user=ann")
            shop.shell(SAVE)
            printed = shop.shell(*BLOCKS["Read an object or a Secret"])
            assert (printed[1].split(), "  user: YW5u" in printed) == (["1", "/registry/secrets/shop/login"], True)

            (revert,), before = BLOCKS["Bring back a deleted object"], plane.get("-n", "shop", "secret/login")
            shop.shell(f"kubectl delete secret login -n shop\n{revert}")
            after = plane.get("-n", "shop", "secret/login")
            assert (after["data"], after["metadata"]["uid"]) == (before["data"], before["metadata"]["uid"])

            # A volume that is deleted while it is bound stays terminating.
            shop.kubectl("create", "--filename=-", stdin=STORAGE.replace("NAME", "shop").rpartition("---")[0])
            until(lambda: shop.volume() == "Bound", "the volume is bound", START_SECONDS, pause=1)
            plane.kubectl("delete", "persistentvolume", "shop", "--wait=false")
            shop.shell(revert.replace("secrets/shop/login", "persistentvolumes/shop"))
            assert "deletionTimestamp" not in plane.get("persistentvolume", "shop")["metadata"]

            for number in range(40):
                patch = json.dumps({"data": {"currency": str(number)}})
                shop.kubectl("patch", "configmap/settings", "-p", patch, f"--field-manager={'ab'[number % 2]}")
            printed = shop.shell(*BLOCKS["Find out what happened"])
            assert re.fullmatch(
                r" *41 .* /registry/configmaps/shop/settings +a \(20\), b \(20\), kubectl-create \(1\)", printed[1]
            )
            assert [line[:5] for line in re.findall(r", (by \w+ at .*)", "\n".join(printed))] == [
                "by b ",
                "by a ",
                "by b ",
            ]
            assert len(printed) < 60

            before = plane.get("-n", "shop", "deployment/web", "--show-managed-fields")["metadata"]
            until(lambda: len(shop.pods()) == 2, "there are two pods", START_SECONDS, pause=1)
            shop.shell(*BLOCKS["Edit an object"])
            shop.kubectl(
                "wait", "deployment/web", f"--for=jsonpath={{.status.observedGeneration}}={before['generation'] + 1}"
            )
            until(lambda: len(shop.pods()) == 3, "there is a third pod", START_SECONDS, pause=1)

            pods = shop.pods()
            plane.kubectl("create", "namespace", "stage")
            shop.shell(BLOCKS["Copy objects"][0])
            until(lambda: len(stage.pods()) == 3, "the copy has pods", START_SECONDS, pause=1)
            stage.kubectl("delete", "deployment/web", "--cascade=foreground")
            assert shop.pods() == pods
            check_objects("--endpoints", endpoint)

        doctor, revert = BLOCKS["Find the value that stops the API server"]
        intact = client.get("/registry/configmaps/shop/settings")
        client.put(intact.key, intact.value[:-20])
        assert f"  - {intact.key}: it is a damaged Kubernetes object" in shop.shell(doctor, status=7)
        shop.shell(revert, REV=str(intact.revision))
        shop.shell(doctor)
        with plane.api_server():
            assert shop.kubectl("get", "configmaps", "-o=jsonpath={..currency}") == "39"


@pytest.mark.parametrize("kind", KINDS)
def test_a_deleted_namespace_comes_back(tmp_path: Path, kind: str) -> None:
    wait, from_history, from_archive, check = BLOCKS["Bring back a deleted namespace"]
    url = f"file://{tmp_path}/archive"
    backup = ("--backup-url", url) if kind == "raftkv" else ()
    with (
        serve(kind, tmp_path, flags=(*STORE_FLAGS, *backup)) as endpoint,
        Client(endpoint, timeout=CALL_SECONDS) as client,
    ):
        plane = ControlPlane(tmp_path / "kubernetes", endpoint)
        shop, neighbour = (Namespace(plane, name, tmp_path, endpoint) for name in ("shop", "shop2"))

        def is_compacted() -> bool:
            item = client.get("compact_rev_key")
            return item is not None and int(item.value) > 1

        with plane.api_server("--etcd-compaction-interval=1s"):
            plane.kubectl("create", "--filename=-", stdin=WIDGETS)
            until(lambda: plane.attempt("get", "widgets").returncode == 0, "widgets are served", START_SECONDS, pause=1)
            until(is_compacted, "the API server has compacted the history", START_SECONDS, pause=1)

        with plane.api_server():
            with plane.controller_manager():
                shop.fill(30080)
                neighbour.fill(30081)
                before = shop.objects()
                plane.kubectl("delete", "namespace", "shop", "--wait=false")
                shop.shell(SAVE)
                shop.shell(wait)
                until(lambda: shop.volume() == "Released", "the volume is released", START_SECONDS, pause=1)
                assert shop.objects() == {}
                neighbour.kubectl("delete", "secret", "login")
                others = neighbour.objects()
            client.admin.compact(client.range("none").revision)

            printed = shop.shell(from_history)
            print(*printed[-3:], sep="\n")
            assert printed[-2].startswith("This needs 2 transactions")
            assert any(line.startswith("skipped /registry/events/shop/") for line in printed)
            assert shop.shell(check) == []
            assert (shop.objects(), neighbour.objects()) == (before, others)

            with plane.controller_manager():
                shop.check_controllers(before)
                check_objects("--endpoints", endpoint, "--encryption-config", str(plane.encryption))
                if kind == "etcd":
                    return

                # The second deletion is undone from the archive, after another Service has taken the address and port.
                time_before = format_time(time.time_ns() // 1000)
                address = plane.get("-n", neighbour.name, "service/web")["spec"]["clusterIP"]
                plane.kubectl("delete", "namespace", neighbour.name, "--wait=false")
                neighbour.shell(wait)
            rival = {"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": 30081}]}
            service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "rival"}, "spec": rival}
            plane.kubectl("create", "--filename=-", stdin=json.dumps(service))
            print(*neighbour.shell(from_archive, BACKUP_URL=url, BEFORE=time_before)[-3:], sep="\n")
            assert neighbour.shell(check) == [address, "30081"]
            plane.kubectl("delete", "service", "rival")
            with plane.controller_manager():
                neighbour.check_controllers(others)

            def ports_are_reserved() -> bool:
                create = ("create", "service", "nodeport", "rival", "--tcp=80", "--dry-run=server")
                attempts = (plane.attempt(*create, f"--node-port={port}") for port in (30080, 30081))
                return all("already allocated" in attempt.stderr for attempt in attempts)

            until(ports_are_reserved, "the node ports are reserved again", PORT_REPAIR_SECONDS + CALL_SECONDS, pause=5)
