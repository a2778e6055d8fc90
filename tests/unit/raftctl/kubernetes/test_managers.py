"""Who has made a change, if entries of managedFields have no time."""

import json

import pytest

from raftctl.kubernetes.managers import author

FIRST, SECOND = "2027-01-01T00:00:01Z", "2027-01-01T00:00:02Z"
REPLICAS = {"f:spec": {"f:replicas": {}}}
IMAGE = {"f:spec": {"f:containers": {'k:{"name":"web"}': {".": {}, "f:name": {}, "f:image": {}}}}}
SCALER = {"manager": "scaler", "operation": "Update", "subresource": "scale", "fieldsV1": REPLICAS}
PAINTER = {"manager": "painter", "operation": "Apply", "fieldsV1": IMAGE}


def helm(time: str = FIRST) -> dict:
    return {"manager": "helm", "operation": "Update", "time": time, "fieldsV1": {"f:spec": {"f:size": {}}}}


def widget(
    *entries: dict, replicas: int = 1, image: str = "a", other: str = "a", size: int = 1, args: str = ""
) -> bytes:
    containers = [{"name": "other", "image": other}, {"name": "web", "image": image, "args": args}]
    spec = {"replicas": replicas, "containers": containers, "size": size}
    return json.dumps(
        {"apiVersion": "a/v1", "kind": "W", "metadata": {"managedFields": entries}, "spec": spec}
    ).encode()


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (b"", widget(PAINTER), ("painter", "")),
        (widget(helm()), widget(helm(), SCALER, replicas=2), ("scaler", "")),
        (widget(helm(), SCALER, PAINTER), widget(helm(), SCALER, PAINTER, replicas=2), ("scaler", "")),
        (widget(helm(), SCALER, PAINTER), widget(helm(), SCALER, PAINTER, image="b"), ("painter", "")),
        (widget(SCALER | {"time": FIRST}), widget(SCALER), ("scaler", "")),
        (widget(helm(), SCALER), widget(helm(SECOND), SCALER, size=2), ("helm", SECOND)),
        (widget(helm(), SCALER), widget(helm(SECOND), replicas=2), ("helm", SECOND)),
        (widget(helm(), SCALER), widget(helm(), SCALER, size=2), None),
        (widget(PAINTER), widget(PAINTER, other="b"), None),
        (widget(PAINTER), widget(PAINTER, args="b"), None),
        (widget(SCALER, PAINTER), widget(SCALER, PAINTER, replicas=2, image="b"), None),
    ],
    ids=range(11),
)
def test_an_entry_without_a_time_is_credited_with_its_own_fields(before: bytes, after: bytes, expected: object) -> None:
    assert author(before, after) == expected


@pytest.mark.parametrize("entries", [(SCALER,), ()], ids=["the entry stays", "the entry comes back"])
def test_a_revert_is_not_credited_to_the_scaler(entries: tuple) -> None:
    def version(generation: int, *entries: dict) -> bytes:
        field = b'"generation": %d, "managedFields"' % generation
        return widget(helm(), *entries, replicas=generation).replace(b'"managedFields"', field)

    assert author(version(3, *entries), version(4, SCALER)) == ("scaler", "")
    assert author(version(3, *entries), version(2, SCALER)) is None


@pytest.mark.parametrize("fields", [None, 7, {"f:spec": 7}, {"f:spec": {"f:containers": {"k:{": {}, "k:7": {}}}}])
def test_malformed_fields_credit_nobody(fields: object) -> None:
    entry = SCALER | {"fieldsV1": fields}
    assert author(widget(entry), widget(entry, replicas=2)) is None
