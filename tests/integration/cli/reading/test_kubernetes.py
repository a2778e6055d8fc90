"""raftctl shows the objects of a Kubernetes cluster, watches their changes and writes them back."""

import base64
import json
import sys
from pathlib import Path

import pytest
import yaml

from raftctl.kubernetes.objects import decode
from raftctl.kubernetes.places import storage_key
from raftkv.client import Client
from tests.integration.cli.streaming import Running
from tests.support.paths import ROOT
from tests.support.programs import stand_in
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import run

OBJECTS = json.loads((ROOT / "tests/unit/raftctl/kubernetes/data/cluster.json").read_text())
DEPLOYMENT, GADGET = "/registry/deployments/shop/d", "/registry/example.com/gadgets/shop/g"
WARNING = "Warning: {} bypasses the API server: the object is neither validated nor defaulted\n"


@pytest.fixture(autouse=True)
def only_the_objects(live: str) -> None:
    with Client(live, timeout=60) as client:
        client.delete(prefix="")
        for one in OBJECTS:
            client.put(one["key"], base64.b64decode(one["value"]))


def expected(key: str, revision: int) -> object:
    shown = next(one["kubectl"] for one in OBJECTS if one["key"] == key)
    return shown | {"metadata": shown["metadata"] | {"resourceVersion": str(revision)}}


def test_an_object_and_a_list_are_printed_as_yaml(live: str) -> None:
    one = raftctl("--endpoints", live, "get", DEPLOYMENT, "-w", "yaml")
    with Client(live) as client:
        revisions = {item.key: item.revision for item in client.scan("/registry/")}
    assert (one.status, one.stderr) == (0, "")
    assert one.stdout.startswith(b"apiVersion: apps/v1\nkind: Deployment\nmetadata:\n  annotations:\n")
    assert yaml.safe_load(one.stdout) == expected(DEPLOYMENT, revisions[DEPLOYMENT])
    for flags in ([], ["--sort-by", "key", "--order", "descend"]):
        everything = raftctl("--endpoints", live, "get", "/registry/", "--prefix", "-w", "yaml", *flags)
        assert yaml.safe_load(everything.stdout) == {
            "apiVersion": "v1",
            "kind": "List",
            "metadata": {"resourceVersion": ""},
            "items": [expected(key, revisions[key]) for key in sorted(revisions, reverse=bool(flags))],
        }


def test_other_values_are_shown_unchanged(live: str) -> None:
    with Client(live) as client:
        client.put("x/1", b"k8s:enc:aesgcm:v1:key2:\x00\xff")
        client.put("x/2\n", "123")
        client.put("x/3", '{"b": 1, "a": "no"}')
        client.put("x/4", '[{"kind": "list"}]')
    assert raftctl("--endpoints", live, "get", "x/", "--prefix", "-w", "yaml").stdout.decode() == (
        "apiVersion: v1\n"
        "items:\n"
        "# x/1: encrypted by the API server (aesgcm v1 key2)\n"
        "- !!binary |\n"
        "  azhzOmVuYzphZXNnY206djE6a2V5MjoA/w==\n"
        "# x/2\\n: not a Kubernetes object\n"
        '- "123"\n'
        "# x/3: not a Kubernetes object\n"
        '- a: "no"\n'
        "  b: 1\n"
        "# x/4: not a Kubernetes object\n"
        "- - kind: list\n"
        "kind: List\n"
        "metadata:\n"
        '  resourceVersion: ""\n'
    )
    alone = raftctl("--endpoints", live, "get", "x/3", "-w", "yaml")
    assert alone.stdout == b'# x/3: not a Kubernetes object\na: "no"\nb: 1\n'
    assert raftctl("--endpoints", live, "get", "none", "-w", "yaml").stdout == b""
    assert b"\nitems: []\n" in raftctl("--endpoints", live, "get", "none", "--prefix", "-w", "yaml").stdout


def test_other_output_formats_do_not_load_the_kubernetes_module(live: str) -> None:
    script = (
        "import sys; from raftctl.main import main; sys.argv[0] = 'raftctl'\n"
        "try: main()\nexcept SystemExit: pass\n"
        "print(*sorted(sys.modules), file=sys.stderr)"
    )
    for form, loaded in (("simple", False), ("json", False), ("yaml", True)):
        done = run([sys.executable, "-c", script, "--endpoints", live, "get", DEPLOYMENT, "-w", form])
        assert done.status == 0
        assert ("raftctl.kubernetes" in done.stderr.split()) == loaded, form


def test_changes_are_printed_as_diffs(live: str) -> None:
    with Client(live) as client:
        gadget = client.get(GADGET)
        first = client.put("c", "1")
        client.put(GADGET, gadget.value.replace(b'"f":1.5', b'"f":2.5'))
        client.delete("c")
        client.put("end", "x")
    with Running(
        [stand_in.raftctl(), "--endpoints", live, "watch", "", "--prefix", "--rev", str(first), "-w", "yaml"]
    ) as watch:
        printed = watch.until(rb"\n\+x\n").decode()
    assert printed == (
        f'--- /dev/null\n+++ c\trevision {first}\n@@ -0,0 +1,2 @@\n+# c: not a Kubernetes object\n+"1"\n'
        f"--- {GADGET}\trevision {gadget.revision}\n+++ {GADGET}\trevision {first + 1}\n"
        "@@ -10,7 +10,7 @@\n"
        "   namespace: shop\n   uid: 5db9b053-f126-4dd3-a598-ce5db0cf29bc\n spec:\n"
        "-  f: 1.5\n+  f: 2.5\n"
        '   "false": 1\n   list:\n   - a\n'
        f"--- c\trevision {first}\n+++ /dev/null\trevision {first + 2}\n"
        '@@ -1,2 +0,0 @@\n-# c: not a Kubernetes object\n-"1"\n'
        f"--- /dev/null\n+++ end\trevision {first + 3}\n@@ -0,0 +1,2 @@\n+# end: not a Kubernetes object\n+x\n"
    )


def test_a_failed_list_prints_nothing(live: str) -> None:
    refused = raftctl("--endpoints", live, "get", "/registry/", "--prefix", "--rev", "1000000", "-w", "yaml")
    assert (refused.status, refused.stdout) == (1, b"")


@pytest.mark.parametrize("key", [DEPLOYMENT, GADGET])
def test_a_changed_object_is_written_once(live: str, tmp_path: Path, key: str) -> None:
    file = tmp_path / "object.yaml"
    text = raftctl("--endpoints", live, "get", key, "-w", "yaml").stdout
    file.write_bytes(text.replace(b"  replicas: 0\n", b"  replicas: 3\n").replace(b"  f: 1.5\n", b"  f: 3\n"))
    with Client(live) as client:
        lease = client.lease(600).id
        before = client.put(key, client.get(key).value, lease=lease)
        stale = raftctl("--endpoints", live, "put", "-f", str(file))
        assert (stale.status, stale.stdout) == (1, b"")
        assert "was changed after revision" in stale.stderr
        assert client.range(key).revision == before

        fresh = raftctl("--endpoints", live, "get", key, "-w", "yaml").stdout
        file.write_bytes(fresh.replace(b"  replicas: 0\n", b"  replicas: 3\n").replace(b"  f: 1.5\n", b"  f: 3\n"))
        done = raftctl("--endpoints", live, "put", "--filename", str(file))
        assert (done.status, done.stdout.splitlines()[-1], done.stderr) == (0, b"OK", WARNING.format(key))
        stored = client.get(key)
    assert (stored.revision, stored.lease) == (before + 1, lease)
    changed = decode(stored.value)
    assert changed["spec"].get("replicas", changed["spec"].get("f")) == 3
    assert "resourceVersion" not in changed["metadata"]


def test_writing_an_object_prints_the_header_of_a_put(live: str) -> None:
    text = raftctl("--endpoints", live, "get", DEPLOYMENT, "-w", "yaml").stdout
    written = json.loads(raftctl("--endpoints", live, "put", "-f", "-", "-w", "json", stdin=text).stdout)
    following = json.loads(raftctl("--endpoints", live, "put", "other", "1", "-w", "json").stdout)
    following["header"]["revision"] -= 1
    assert written == following


def test_an_object_in_utf_16_with_tabs_and_a_merge_key_is_written(live: str) -> None:
    shown = yaml.safe_load(raftctl("--endpoints", live, "get", GADGET, "-w", "yaml").stdout)
    del shown["spec"]
    text = yaml.safe_dump(shown) + "spec:\n  a:\t&x {p: 1}\n  b:\n    <<: *x\n---\n"
    done = raftctl("--endpoints", live, "put", "-f", "-", stdin=text.replace("\n", "\r\n").encode("utf-16"))
    assert done.status == 0, done.stderr
    with Client(live) as client:
        assert decode(client.get(GADGET).value)["spec"] == {"a": {"p": 1}, "b": {"p": 1}}


def test_objects_that_cannot_be_written(live: str) -> None:
    def put(text: str, *arguments: str) -> str:
        result = raftctl("--endpoints", live, "put", "-f", "-", *arguments, stdin=text.encode())
        assert result.status
        assert result.stdout == b""
        return result.stderr

    text = raftctl("--endpoints", live, "get", DEPLOYMENT, "-w", "yaml").stdout.decode()
    with Client(live) as client:
        revision = client.range(DEPLOYMENT).revision
        client.put("secret", b"k8s:enc:aescbc:v1:key1:x")
        assert "Error: <stdin>: spec.replixas: there is no such field" in put(
            text.replace("\n  replicas:", "\n  replixas:")
        )
        assert f"{GADGET} holds a different object than <stdin>" in put(text, GADGET)
        assert "secret cannot be written: it is encrypted by the API server" in put(text, "secret")
        assert "/registry/deployments/shop/other does not exist" in put(text.replace("  name: d\n", "  name: other\n"))
        assert "has no metadata.resourceVersion" in put(text.replace("  resourceVersion", "  generateName"))
        assert "is not a Kubernetes object" in put("a: 1")
        assert "<stdin>, line 2: not YAML" in put("a: 1\n]")
        assert "a second document begins" in put(f"{text}---\n{text}")
        assert "is longer than the limit of 16,777,216 bytes" in put("y\n" * (9 << 20))
        assert "has no metadata.resourceVersion" in put(text.replace('Version: "', 'Version: "' + "9" * 5000))
        assert "cannot be used with VALUE" in put(text, "a", "b")
        assert "cannot be used with VALUE" in put(text, "--prev-kv")
        assert client.range(DEPLOYMENT).revision == revision + 1


def test_the_keys_of_objects_match_those_of_the_api_server() -> None:
    assert [storage_key(one["kubectl"]) for one in OBJECTS] == [one["key"] for one in OBJECTS]
