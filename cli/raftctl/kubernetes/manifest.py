"""An object without what its cluster has added, so that it can be applied in another namespace or cluster.

Of the metadata, the name, labels and annotations remain. The status goes, as do a Service's addresses and node ports, a
Job's generated selector, a Pod's node and a claim's volume. A volume keeps the name and namespace of its claim, so that
they bind again. Definitions of custom resources become v1, because Kubernetes 1.34 does not serve what it stores.
"""

from collections.abc import Callable
from typing import Any

from raftctl.kubernetes.documents import LAST_APPLIED
from raftctl.kubernetes.objects import Json, identity
from raftkv.system.yaml_reader import without_surrogates

_ADDED_ANNOTATIONS = (
    LAST_APPLIED,
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "pv.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/",
)
"""Beginnings of the annotations that kubectl, a controller or the binding of a volume has set."""
_JOB_LABELS = ("controller-uid", "job-name", "batch.kubernetes.io/controller-uid", "batch.kubernetes.io/job-name")


class Skipped(Exception):
    """An object that should not be applied. The message says why."""


def manifest(shown: Any, *, keep_namespace: bool = False) -> Json:
    """Turn a result of `decode` into a manifest, and return it.

    Raises:
        Skipped: the value is no object, or the cluster creates it by itself.
    """
    _refuse_generated(shown)
    kept = ("name", "namespace", "labels", "annotations") if keep_namespace else ("name", "labels", "annotations")
    metadata = shown["metadata"] = {name: shown["metadata"].get(name) for name in kept}
    shown.pop("status", None)
    annotations = metadata["annotations"] if isinstance(metadata["annotations"], dict) else {}
    _drop(annotations, *(name for name in annotations if name.startswith(_ADDED_ANNOTATIONS)))
    if (clean := _CLEANERS.get((shown["apiVersion"], shown["kind"]))) and isinstance(shown.get("spec"), dict):
        try:
            clean(shown, shown["spec"])
        except AttributeError, KeyError, TypeError:
            raise Skipped("a damaged Kubernetes object") from None
    _drop(metadata, *(name for name, value in metadata.items() if not value))
    return dict(shown)


def _refuse_generated(shown: Any) -> None:
    if not all(isinstance(part, str) and part for part in (identity(shown) or [None])[:3]):
        raise Skipped("not a Kubernetes object with a name")
    match shown:
        case {"metadata": {"ownerReferences": list(owners)}} if controller := next(
            filter(_is_controller, owners), None
        ):
            owner = without_surrogates(f"{controller.get('kind')} {controller.get('name')}")
            raise Skipped(f"controlled by the {owner}, which creates it again")
        case (
            {"apiVersion": "v1", "kind": "Event" | "RangeAllocation"}
            | {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kube-root-ca.crt"}}
            | {"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token"}
            | {"apiVersion": "v1", "metadata": {"labels": {"endpoints.kubernetes.io/managed-by": _}}}
            | {"metadata": {"labels": {"ipaddress.kubernetes.io/managed-by": _}}}
        ):
            raise Skipped(f"this {without_surrogates(shown['kind'])} belongs to its cluster")


def _is_controller(owner: object) -> bool:
    return isinstance(owner, dict) and owner.get("controller") is True


def _drop(part: Json | None, *names: str) -> None:
    for name in names if part else ():
        assert part is not None
        part.pop(name, None)


def _service(shown: Json, spec: Json) -> None:
    # A headless Service has asked for no address.
    if spec.get("clusterIP") != "None":
        _drop(spec, "clusterIP")
    _drop(spec, "clusterIPs", "healthCheckNodePort")
    for port in spec.get("ports", ()):
        _drop(port, "nodePort")


def _job(shown: Json, spec: Json) -> None:
    if not spec.get("manualSelector"):
        _drop(spec, "selector")
        for metadata in (shown["metadata"], spec["template"]["metadata"]):
            _drop(metadata.get("labels"), *_JOB_LABELS)


def _definition(shown: Json, spec: Json) -> None:
    """Convert a definition to v1. The API server still stores v1beta1, which it has not served since 1.22."""
    shown["apiVersion"] = "apiextensions.k8s.io/v1"
    for old in ("validation", "subresources", "additionalPrinterColumns", "selectableFields"):
        for version in spec["versions"] if old in spec else ():
            version["schema" if old == "validation" else old] = spec[old]
        _drop(spec, old)
    for version in spec["versions"]:
        for column in version.get("additionalPrinterColumns", ()):
            column["jsonPath"] = column.pop("JSONPath", column.get("jsonPath"))
    _drop(spec, "version", "preserveUnknownFields")
    if "webhookClientConfig" in (conversion := spec.get("conversion", {})):
        versions = conversion.pop("conversionReviewVersions")
        conversion["webhook"] = {
            "clientConfig": conversion.pop("webhookClientConfig"),
            "conversionReviewVersions": versions,
        }


_CLEANERS: dict[tuple[str, str], Callable[[Json, Json], None]] = {
    ("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition"): _definition,
    ("batch/v1", "Job"): _job,
    ("v1", "PersistentVolume"): lambda _, spec: _drop(spec.get("claimRef"), "uid", "resourceVersion"),
    ("v1", "PersistentVolumeClaim"): lambda _, spec: _drop(spec, "volumeName"),
    ("v1", "Pod"): lambda _, spec: _drop(spec, "nodeName", "ephemeralContainers"),
    ("v1", "Service"): _service,
}
"""The functions that change an object of a kind and its spec."""
