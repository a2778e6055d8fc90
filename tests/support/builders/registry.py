"""Small Kubernetes objects and encryption configurations, for tests that need no API server."""

import base64
import json
from pathlib import Path
from typing import Any

from google.protobuf.wrappers_pb2 import BytesValue

from tests.support.programs import zygote
from tests.support.programs.raftctl import LONG_TIMEOUTS

GONE = "2027-01-01T00:00:00Z"


def stored(kind: str, path: str, version: str = "v1", body: dict[str, Any] | None = None, **metadata: Any) -> bytes:
    """Return an object as JSON. `path` is NAME or NAMESPACE/NAME, and also its UID unless `metadata` has one."""
    namespace, _, name = path.rpartition("/")
    metadata = {"name": name, "uid": path} | ({"namespace": namespace} if namespace else {}) | metadata
    shown = {"apiVersion": version, "kind": kind, "metadata": metadata} | (body or {})
    return json.dumps(shown, separators=(",", ":"), sort_keys=True).encode() + b"\n"


def definition(*versions: str) -> bytes:
    spec = {"versions": [{"name": version} for version in versions]}
    return stored("CustomResourceDefinition", "widgets.example.com", "apiextensions.k8s.io/v1beta1", {"spec": spec})


def provider(kind: str, *names: str) -> dict[str, Any]:
    """Return a provider of a configuration. The secret of each key depends only on its name."""
    return {kind: {"keys": [{"name": name, "secret": secret(name)} for name in names]} if names else {}}


def secret(name: str) -> str:
    return base64.b64encode(name.encode().ljust(32, b"#")).decode()


def message(*fields: bytes) -> bytes:
    """Return a protobuf message whose fields have the numbers 1, 2 and so on. None may be empty."""
    sized = (BytesValue(value=data).SerializeToString()[1:] for data in fields)
    return b"".join(bytes([number << 3 | 2]) + data for number, data in enumerate(sized, 1))


def write_configuration(path: Path, *providers: dict[str, Any], resource: str = "secrets") -> str:
    resources = [{"resources": [resource], "providers": providers}]
    kind = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    path.write_text(json.dumps(kind | {"resources": resources}))
    return str(path)


def check_objects(*flags: str) -> None:
    """Check that `doctor --objects` reports nothing for a store that only Kubernetes has written."""
    done = zygote.raftctl(*LONG_TIMEOUTS, *flags, "doctor", "--objects", "/registry/")
    assert (done.status, done.stdout[:13], done.stderr) == (0, b"No problem in", ""), done.stdout.decode()
