"""raftctl reads and writes the samples with which Kubernetes tests its own compatibility. They have every field set."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import decode, has_unknown_fields, parse
from raftctl.kubernetes.yaml import dump
from tests.support.programs.go_programs import module
from tests.support.programs.kubernetes import VERSION, without_claim_kinds

pytestmark = pytest.mark.parametrize("release", ["HEAD", "v1.37.0"])

NOT_STORED = ("admission.k8s.io.", "apidiscovery.k8s.io.", "imagepolicy.k8s.io.")
"""API groups of requests and responses that have metadata like stored objects."""


def samples(release: str) -> Iterator[tuple[Path, Any]]:
    """Yield the protobuf file and the JSON value of each kind that has a name."""
    count = 0
    for path in sorted((module("k8s.io/api", VERSION) / "testdata" / release).glob("*.pb")):
        if "after_roundtrip" not in path.name and not path.name.startswith(NOT_STORED):
            shown = json.loads(path.with_suffix(".json").read_text())
            if "name" in shown.get("metadata", {}):
                count += 1
                yield path, shown
    assert count > 150


def test_every_field_is_shown(release: str) -> None:
    for path, _ in samples(release):
        assert not has_unknown_fields(path.read_bytes()), path.name
        assert dump(without_claim_kinds(decode(path.read_bytes()))) == path.with_suffix(".yaml").read_text(), path.name


def test_every_field_is_written_as_protobuf(release: str) -> None:
    for path, shown in samples(release):
        _, expected = parse(path.read_bytes())
        expected.metadata.resourceVersion = ""
        assert parse(encode(shown, path.read_bytes()))[1] == expected, path.name


def test_every_field_is_accepted_in_json(release: str) -> None:
    for path, shown in samples(release):
        empty = {"apiVersion": shown["apiVersion"], "kind": shown["kind"]}
        del shown["metadata"]["resourceVersion"]
        assert json.loads(encode(shown, json.dumps(empty).encode())) == shown, path.name
