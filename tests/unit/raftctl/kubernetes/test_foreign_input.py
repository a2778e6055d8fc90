"""Files that other people wrote, and hostile stored values, are read or get a message."""

import base64
import json
from pathlib import Path

import pytest

from raftctl.edit import edited
from raftctl.failure import Failure
from raftctl.kubernetes.cbor import CBOR
from raftctl.kubernetes.documents import document
from raftctl.kubernetes.encryption import read_keyring
from raftctl.kubernetes.manifest import Skipped, manifest
from raftctl.kubernetes.places import is_built_in
from raftctl.kubernetes.yaml import load
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.system.yaml_reader import MAX_DEPTH

SECRET = bytes(range(32))
KEYS = {"keys": [{"name": "01", "secret": base64.b64encode(SECRET).decode()}]}
KEYRING = {
    "kind": "EncryptionConfiguration",
    "resources": [{"resources": ["secrets"], "providers": [{"aesgcm": KEYS}]}],
}
MERGED = f"""---
kind:\tEncryptionConfiguration
resources:
- &first
  resources: [configmaps]
  providers:
  - aesgcm: {{keys: [{{name: 01, secret: {base64.b64encode(SECRET).decode()}}}]}}
- <<: *first
  resources: [secrets]
---
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("text", [MERGED, json.dumps(KEYRING, indent="\t")], ids=["yaml", "json"])
def test_a_keyring_is_read_like_any_yaml(text: str, encoding: str, tmp_path: Path) -> None:
    (path := tmp_path / "f").write_text(text, encoding, newline="\r\n")
    (provider,) = read_keyring(path).providers("secrets", "")
    assert (provider.prefix, provider.secret) == (b"k8s:enc:aesgcm:v1:01:", SECRET)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (MERGED + MERGED, "line 12: a second document"),
        ("[" * 1000, "nested deeper"),
        (
            json.dumps(KEYRING | {"resources": [{"resources": ["a"] * 600, "providers": [{"identity": {}}] * 600}]}),
            "pairs",
        ),
    ],
    ids=["twice", "deep", "wide"],
)
def test_a_keyring_is_refused_with_its_cause(text: str, problem: str, tmp_path: Path) -> None:
    (path := tmp_path / "f").write_text(text)
    with pytest.raises(Failure, match=problem):
        read_keyring(path)


def definition(spec: str) -> bytes:
    kind = '"apiVersion":"apiextensions.k8s.io/v1beta1","kind":"CustomResourceDefinition"'
    return f'{{{kind},"metadata":{{"name":"a"}},"spec":{spec}}}'.encode()


def test_a_stored_object_that_is_too_deep_can_be_replaced() -> None:
    deep = '{"a":' * 600 + "{}" + "}" * 600
    shown = load(definition("{}"), "f")
    assert json.loads(edited(shown, definition(deep))) == shown
    stored = definition("{}").replace(b'"a"', f'"a","managedFields":[{{"fieldsV1":{deep}}}]'.encode())
    with pytest.raises(ValueError, match=r"set metadata.managedFields to \[\]"):
        edited(shown, stored)
    shown["metadata"]["managedFields"] = []
    assert json.loads(edited(shown, stored)) == shown


def test_half_a_surrogate_pair_in_a_kind_is_harmless() -> None:
    owner = {"apiVersion": "\ud800", "kind": "\ud800", "controller": True}
    assert not is_built_in(owner)
    with pytest.raises(Skipped, match="controlled by the \ufffd "):
        manifest(owner | {"metadata": {"name": "a", "ownerReferences": [owner]}})


def test_the_deepest_object_that_is_read_can_be_written() -> None:
    schema = '{"items":' * (MAX_DEPTH - 4) + "{}" + "}" * (MAX_DEPTH - 4)
    shown = load(definition(f'{{"validation":{{"openAPIV3Schema":{schema}}}}}'), "f")
    assert json.loads(edited(shown, definition("{}"))) == shown


@pytest.mark.parametrize(
    "spec", [{"a\nFORGED": 1}, {"a" * 100_000: 1}, {"group": ["a"] * 1000}], ids=["line", "key", "value"]
)
def test_an_error_about_a_field_is_one_short_line(spec: object) -> None:
    with pytest.raises(ValueError, match=r"\A.{,1100}\Z"):
        edited(load(definition(json.dumps(spec)), "f"), definition("{}"))


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (definition("[" * 200_000), "a damaged Kubernetes object"),
        (definition("9" * 100_000), "a damaged Kubernetes object"),
        (definition('{"a":' * 600 + json.dumps([0] * 20_000) + "}" * 600), "nested too deeply to show as YAML"),
        (CBOR + b"\x81" * 100_000, "a damaged Kubernetes object"),
        (CBOR + b"\x9b" + b"\x0f" * 8, "a damaged Kubernetes object"),
        (b"k8s\0" + b"\x7b" * 100_000, "a damaged Kubernetes object"),
    ],
    ids=["deep JSON", "long integer", "deep and wide", "deep CBOR", "long CBOR", "deep protobuf"],
)
def test_a_hostile_value_is_shown_as_it_is(value: bytes, reason: str) -> None:
    shown = document(KeyValue(key=b"k", value=value))
    assert shown.startswith(f"# k: {reason}\n")
    assert len(shown) < 2 * len(value) + 100
