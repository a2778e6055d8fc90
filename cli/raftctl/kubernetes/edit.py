"""put --filename: write a changed object back to the key that it was read from."""

import shlex
import sys
from typing import BinaryIO

from yaml import YAMLError

from raftctl.failure import Failure
from raftctl.golang import quote, raw
from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import Json, NotAnObject, decode, identity
from raftctl.kubernetes.schema import message_class
from raftctl.kubernetes.yaml import load
from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2

ROOT = "/registry"
"""The API server's default --etcd-prefix."""
_RESOURCES = {
    "APIService": "apiregistration.k8s.io/apiservices",
    "CustomResourceDefinition": "apiextensions.k8s.io/customresourcedefinitions",
    "Endpoints": "services/endpoints",
    "Ingress": "ingress",
    "Node": "minions",
    "ReplicationController": "controllers",
    "Service": "services/specs",
}
"""Where the API server stores the built-in kinds whose keys do not begin with the name of their resource."""


def write_back(client: Client, file: BinaryIO, key: str = "") -> rpc_pb2.PutResponse:
    """Write an object that `get -w yaml` printed, unless its key has changed since.

    `file` has the object as YAML or JSON, with the metadata.resourceVersion that was read. Without `key`, it is written
    where the API server stores such an object.

    Raises:
        Failure: the file is not an object, its key holds another one, or the object was changed.
    """
    shown = _read(file)
    metadata = shown["metadata"]
    key = key or storage_key(shown)
    stored = client.get(raw(key))
    if stored is None:
        raise Failure(
            f"{key} does not exist. If it was deleted, bring it back with "
            f"`raftctl revert {shlex.quote(key)} --rev {metadata['resourceVersion']}`. "
            "If that revision is compacted, use the one before the deletion, which raftctl history shows. "
            "If the object is stored elsewhere, name its key: raftctl put KEY -f FILE"
        )
    try:
        if identity(shown) != identity(decode(stored.value)):
            raise Failure(f"{key} holds a different object than {file.name}")
        value = encode(shown, stored.value)
    except NotAnObject as error:
        raise Failure(f"{key} cannot be written: it is {error}") from error
    except ValueError as error:
        raise Failure(f"{file.name}: {error}") from error
    warning = "bypasses the API server: the object is neither validated nor defaulted"
    print(f"Warning: {quote(raw(key))[1:-1]} {warning}", file=sys.stderr)
    # Build the transaction by hand: the output formats need the response header, which `Client.put` does not return.
    request = rpc_pb2.TxnRequest()
    request.compare.add(key=raw(key), target="MOD", result="EQUAL", mod_revision=int(metadata["resourceVersion"]))
    # Keep the key's lease, because Kubernetes relies on it to expire Event objects.
    request.success.add(request_put=rpc_pb2.PutRequest(key=raw(key), value=value, ignore_lease=True))
    response = client.call(rpcs.TXN, request)
    if not response.succeeded:
        raise Failure(
            f"{key} was changed after revision {metadata['resourceVersion']}, at which it was read. Read it again, "
            "and repeat the change"
        )
    return rpc_pb2.PutResponse(header=response.header)


def storage_key(shown: Json) -> str:
    """Return the key at which the API server stores an object.

    An object of a custom resource does not contain the resource's plural, so the regular plural is assumed.

    >>> storage_key({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"}})
    '/registry/services/specs/shop/web'
    >>> storage_key({"apiVersion": "example.com/v1", "kind": "Policy", "metadata": {"name": "p"}})
    '/registry/example.com/policies/p'
    """
    version, kind, metadata = shown["apiVersion"], shown["kind"], shown["metadata"]
    resource = _plural(kind.lower())
    try:
        message_class(version, kind)
        resource = _RESOURCES.get(kind, resource)
    except KeyError:
        resource = f"{version.partition('/')[0]}/{resource}"
    names = filter(None, (metadata.get("namespace"), metadata["name"]))
    return "/".join([ROOT, resource, *map(str, names)])


def _plural(name: str) -> str:
    if name.endswith("y") and name[-2:-1] not in "aeiou":
        return name[:-1] + "ies"
    return name + ("es" if name.endswith(("s", "x", "ch", "sh")) else "s")


def _read(file: BinaryIO) -> Json:
    try:
        shown = load(file.read())
    except (YAMLError, UnicodeDecodeError, RecursionError) as error:
        raise Failure(f"{file.name} is not YAML: {error}") from error
    named = isinstance(shown, dict) and all(isinstance(shown.get(name), str) for name in ("apiVersion", "kind"))
    metadata = shown.get("metadata") if named else None
    if not isinstance(metadata, dict) or not isinstance(metadata.get("name"), str):
        raise Failure(f"{file.name} is not a Kubernetes object: it needs apiVersion, kind and metadata.name")
    if not str(metadata.get("resourceVersion", "")).isdecimal():
        raise Failure(
            f"{file.name} has no metadata.resourceVersion, which guards against overwriting a newer object: "
            "change what raftctl get KEY -w yaml prints"
        )
    assert isinstance(shown, dict)
    return shown
