"""The keys at which the API server stores objects: ROOT/[GROUP/]RESOURCE/[NAMESPACE/]NAME. Without I/O."""

from typing import NamedTuple

from raftctl.kubernetes.objects import Json
from raftctl.kubernetes.schema import message_class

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


class Place(NamedTuple):
    """The parts of a key. Root and folder end with a slash."""

    root: bytes
    """The API server's --etcd-prefix."""
    folder: bytes
    """The prefix of all objects of the resource."""
    namespace: bytes
    name: bytes

    @property
    def has_group(self) -> bool:
        """Whether the folder is GROUP/RESOURCE/, like that of a custom resource."""
        return b"." in self.folder.removeprefix(self.root)


def locate(key: bytes, shown: Json | None = None) -> Place:
    """Split a key. Without the object `shown`, its form decides: the name of a group has a dot, unlike a resource's.

    >>> locate(b"/registry/services/specs/shop/web")
    Place(root=b'/registry/', folder=b'/registry/services/specs/', namespace=b'shop', name=b'web')
    >>> locate(b"/kubernetes.io/example.com/policies/p")
    Place(root=b'/kubernetes.io/', folder=b'/kubernetes.io/example.com/policies/', namespace=b'', name=b'p')
    """
    *parts, name = key.split(b"/")
    has_namespace = len(parts) > 3 and b"." not in parts[-2] if shown is None else shown["metadata"].get("namespace")
    namespace = parts.pop() if parts and has_namespace else b""
    parent = parts[-2] if len(parts) > 1 else b""
    has_group = len(parts) > 3 and b"." in parent if shown is None else b"." in parent and parent == _group(shown)
    root = parts[: -2 if has_group or (parent == b"services" and parts[-1] in (b"specs", b"endpoints")) else -1]
    return Place(b"/".join([*root, b""]), b"/".join([*parts, b""]), namespace, name)


def group(shown: Json) -> str:
    """Return the API group of an object or an owner reference; empty for the core group."""
    return str(shown.get("apiVersion")).rpartition("/")[0]


def _group(shown: Json) -> bytes:
    return group(shown).encode(errors="replace")


def resource(key: bytes, shown: Json) -> str:
    """Return the plural name of an object's resource. Only the key has that of a custom kind."""
    place, kind = locate(key, shown), str(shown["kind"]).lower()
    if place.has_group and not is_built_in(shown):
        return place.folder.split(b"/")[-2].decode(errors="replace")
    return kind if kind == "endpoints" else _plural(kind)


def is_built_in(shown: Json) -> bool:
    """Return whether Kubernetes itself defines the kind of an object or an owner reference."""
    try:
        message_class(str(shown.get("apiVersion")), str(shown.get("kind")))
    except KeyError:
        return False
    return True


def is_prerelease(shown: Json) -> bool:
    """Return whether an object or an owner has a built-in alpha or beta version, which is often removed or disabled."""
    version = str(shown.get("apiVersion")).rpartition("/")[2]
    return is_built_in(shown) and ("alpha" in version or "beta" in version)


def storage_key(shown: Json, root: str = ROOT) -> str:
    """Return the key at which the API server stores an object.

    An object of a custom resource does not contain the resource's plural, so the regular plural is assumed.

    >>> storage_key({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"}})
    '/registry/services/specs/shop/web'
    >>> storage_key({"apiVersion": "example.com/v1", "kind": "Policy", "metadata": {"name": "p"}})
    '/registry/example.com/policies/p'
    """
    kind, metadata = shown["kind"], shown["metadata"]
    plural = _plural(kind.lower())
    resource = _RESOURCES.get(kind, plural) if is_built_in(shown) else f"{group(shown)}/{plural}"
    names = filter(None, (metadata.get("namespace"), metadata["name"]))
    return "/".join([root, resource, *map(str, names)])


def _plural(name: str) -> str:
    if name.endswith("y") and name[-2:-1] not in "aeiou":
        return name[:-1] + "ies"
    return name + ("es" if name.endswith(("s", "x", "ch", "sh")) else "s")
