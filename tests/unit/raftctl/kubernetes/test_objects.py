"""Stored objects are shown as kubectl shows them, and encoded back to the same bytes.

data/cluster.json has the objects of a running cluster, as stored in etcd and as printed by kubectl.
data/every_kind.json.xz was made from the Go types of Kubernetes 1.37. It has each kind twice, with every field set and
with none, as the API server stores it and as kubectl prints it.
"""

import base64
import json
import lzma
from pathlib import Path
from typing import Any

import pytest

from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import PROTOBUF, NotAnObject, decode, has_unknown_fields, parse
from raftctl.kubernetes.yaml import dump
from tests.support.programs.kubernetes import without_claim_kinds

DATA = Path(__file__).parent / "data"
CLUSTER = [
    (one["key"], base64.b64decode(one["value"]), one["kubectl"])
    for one in json.loads((DATA / "cluster.json").read_text())
]
EVERY_KIND = [
    (one["value"].encode("latin-1"), one["yaml"])
    for one in json.loads(lzma.decompress((DATA / "every_kind.json.xz").read_bytes()))
]
SERVICE = next(value for key, value, _ in CLUSTER if "/services/" in key)


@pytest.mark.parametrize(("value", "shown"), [pytest.param(*one[1:], id=one[0]) for one in CLUSTER])
def test_objects_of_a_cluster_match_kubectl(value: bytes, shown: Any) -> None:
    assert decode(value, int(shown["metadata"]["resourceVersion"])) == shown
    assert encode(shown, value) == value


@pytest.mark.slow
def test_every_kind_matches_kubectl() -> None:
    assert len(EVERY_KIND) > 300
    for value, text in EVERY_KIND:
        assert dump(without_claim_kinds(decode(value))) == text


@pytest.mark.slow
def test_every_kind_is_encoded_as_by_the_api_server() -> None:
    for value, _ in EVERY_KIND:
        shown = decode(value)
        written = encode(shown, value)
        # Go and Python write the entries of maps in different orders, so Python sorts both.
        assert ordered(written) == ordered(value), shown["kind"]
        assert len(written) == len(value), shown["kind"]


def ordered(value: bytes) -> bytes:
    message: bytes = parse(value)[1].SerializeToString(deterministic=True)
    return message


def test_other_json_is_shown_unchanged() -> None:
    assert decode(b' {"b": 1, "a": [1.5, null, 12345678901234567890123]}\n', 7) == {
        "b": 1,
        "a": [1.5, None, 12345678901234567890123],
    }
    assert decode(b'[{"metadata": {}}]', 7) == [{"metadata": {}}]


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (b"k8s:enc:aescbc:v1:key1:\x00\xff:a", "encrypted by the API server (aescbc v1 key1)"),
        (b"k8s:enc:", "encrypted by the API server (an unknown provider)"),
        (PROTOBUF + b"\n\x0e\n\x06old/v1\x12\x04Disk", "old/v1 Disk, which is not built into Kubernetes 1.38"),
        (b"", "no value"),
        (b"world", "not a Kubernetes object"),
        (b"123", "not a Kubernetes object"),
        (b'{"a": 1, "a": 2}', "not a Kubernetes object"),
        (b'{"a": NaN}', "not a Kubernetes object"),
        (b'{"a": "\xff"}', "not a Kubernetes object"),
        (b'{"a":' * 100_000, "not a Kubernetes object"),
        (PROTOBUF, " , which is not built into Kubernetes 1.38"),
        (SERVICE[:-40], "a damaged Kubernetes object"),
        (SERVICE.replace(b"Service", b"Serv\xffce"), "a damaged Kubernetes object"),
    ],
)
def test_errors_say_what_a_value_is_if_not_an_object(value: bytes, reason: str) -> None:
    with pytest.raises(NotAnObject) as raised:
        decode(value)
    assert str(raised.value) == reason


def test_objects_with_unknown_fields_can_be_shown() -> None:
    wrapper, service = parse(SERVICE)
    assert not has_unknown_fields(SERVICE)
    # Field 1000 of the spec, which is a string.
    service.spec.MergeFromString(b"\xc2\x3e\x03new")
    wrapper.raw = service.SerializeToString()
    later = PROTOBUF + wrapper.SerializeToString()
    assert has_unknown_fields(later)
    assert decode(later) == decode(SERVICE)


@pytest.mark.parametrize(("field", "counts"), [(b"\x7a\x00", False), (b"\x7a\x01a", True), (b"\xc0\x3e\x00", True)])
def test_only_a_dropped_field_that_is_empty_does_not_count(field: bytes, counts: bool) -> None:
    """Field 15 of the metadata was clusterName, and field 1000 stands for a new one that is false."""
    wrapper, service = parse(SERVICE)
    service.metadata.MergeFromString(field)
    wrapper.raw = service.SerializeToString()
    assert has_unknown_fields(PROTOBUF + wrapper.SerializeToString()) == counts


@pytest.mark.parametrize(
    ("path", "value", "problem"),
    [
        ("spec.replixas", 3, "spec.replixas: there is no such field"),
        ("spec.ports", {}, "spec.ports: {} is not a list"),
        ("spec.ports.0.port", "80", "spec.ports[0].port: '80' is not an integer"),
        ("spec.ports.0.port", True, "spec.ports[0].port: True is not an integer"),
        ("spec.ports.0.port", 2**31, "spec.ports[0].port: 2147483648 does not fit into 32 bits"),
        ("spec.ports.0.targetPort", 1.5, "spec.ports[0].targetPort: 1.5 is not an integer or a string"),
        ("spec.selector.app", 1, "spec.selector.app: 1 is not a string"),
        ("spec.publishNotReadyAddresses", "no", "spec.publishNotReadyAddresses: 'no' is not true or false"),
        ("metadata.creationTimestamp", "today", "metadata.creationTimestamp: 'today' is not a time"),
        ("metadata.creationTimestamp", "2026-01-31", "metadata.creationTimestamp: '2026-01-31' is not a time"),
    ],
)
@pytest.mark.parametrize("stored", [SERVICE, json.dumps(decode(SERVICE)).encode()], ids=["protobuf", "json"])
def test_errors_name_the_invalid_field(stored: bytes, path: str, value: Any, problem: str) -> None:
    shown = decode(stored)
    *parents, name = path.split(".")
    inner = shown
    for parent in parents:
        inner = inner[int(parent) if parent.isdigit() else parent]
    inner[name] = value
    with pytest.raises(ValueError) as raised:  # noqa: PT011 - the text is compared
        encode(shown, stored)
    assert str(raised.value).startswith(problem)


def test_the_claims_of_a_stateful_set_have_their_kind() -> None:
    value = next(value for value, text in EVERY_KIND if "\nkind: StatefulSet\n" in text and "ClaimTemplates" in text)
    shown = decode(value)
    claim = shown["spec"]["volumeClaimTemplates"][0]
    assert (claim["apiVersion"], claim["kind"]) == ("v1", "PersistentVolumeClaim")
    written = encode(shown, value)
    claim["kind"] = "Pod"
    with pytest.raises(ValueError, match="the kind of each item must be PersistentVolumeClaim"):
        encode(shown, value)
    del claim["apiVersion"], claim["kind"]
    assert encode(shown, value) == written


def test_json_may_keep_the_unknown_fields_that_it_has() -> None:
    stored = decode(SERVICE)
    stored["spec"]["ports"][0]["newer"] = 1
    value = json.dumps(stored).encode()
    shown = decode(value)
    shown["spec"]["ports"].append({"port": 1, "newer": 2})
    assert decode(encode(shown, value))["spec"] == shown["spec"]
    shown["spec"]["newer"] = 3
    with pytest.raises(ValueError, match=r"spec\.newer: there is no such field"):
        encode(shown, value)


def test_json_with_a_wrong_type_can_be_repaired() -> None:
    shown = decode(SERVICE)
    damaged = json.dumps(shown | {"spec": []}).encode()
    assert decode(encode(shown, damaged))["spec"] == shown["spec"]
