"""Compressed values and CBOR.

data/encodings.json was written by the compression transformer and the CBOR serializer of Kubernetes 1.38, mostly from
objects of data/cluster.json.
"""

import base64
import importlib.util
import json
import random
import tracemalloc
import zlib
from pathlib import Path

import pytest

from raftctl.kubernetes import cbor
from raftctl.kubernetes.cbor import CBOR
from raftctl.kubernetes.compression import FRAME, MAX_BYTES, compress, decompress
from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import NotAnObject, decode, has_unknown_fields, parse
from raftctl.kubernetes.yaml import dump, load
from raftkv.protocol.checksum import crc32c
from tests.support.libraries import uninstall

DATA = Path(__file__).parent / "data"
VALUES = {name: base64.b64decode(value) for name, value in json.loads((DATA / "encodings.json").read_text()).items()}
KUBECTL = {one["kubectl"]["kind"]: one["kubectl"] for one in json.loads((DATA / "cluster.json").read_text())}
STREAM = zlib.compress(b"{}", wbits=-15)


@pytest.fixture(autouse=True)
def _skip_without_cbor2(request: pytest.FixtureRequest) -> None:
    if "cbor" in request.node.name.lower() and not importlib.util.find_spec("cbor2"):
        pytest.skip("needs cbor2, which has no wheels for Intel Macs")


def frame(algorithm: int, body: bytes) -> bytes:
    start = FRAME + bytes([algorithm])
    return start + crc32c(start + body).to_bytes(4, "little") + body


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("compressed protobuf", "Deployment"),
        ("compressed JSON", "Gadget"),
        ("CBOR", "Gadget"),
        ("compressed CBOR", "Gadget"),
    ],
)
def test_objects_match_kubectl_and_keep_their_encoding(name: str, kind: str) -> None:
    value, shown = VALUES[name], KUBECTL[kind]
    assert decode(value, int(shown["metadata"]["resourceVersion"])) == shown
    assert not has_unknown_fields(value)
    written = encode(shown, value)
    # zlib and Go choose different matches.
    assert (written[:5], decompress(written)) == (value[:5], decompress(value))


def test_cbor_is_encoded_as_by_the_api_server() -> None:
    value = VALUES["CBOR of every type"]
    shown = decode(value)
    assert shown["spec"] == {
        "é": "<ü😀>",
        "x" * 30: [0, 23, 24, 255, 256, 65536, -1, 2**63 - 1, -(2**63)],
        "floats": [1.5, 0.1, 100000.5, 1e19, 5e-324],
        "empty": [None, True, False, "", [], {}],
    }
    assert encode(load(dump(shown).encode(), "f"), value) == value


def test_a_missing_library_is_named_and_affects_no_other_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    uninstall(monkeypatch, "cbor2", cbor)
    shown = decode(VALUES["compressed JSON"])
    with pytest.raises(NotAnObject, match="pip install cbor2"):
        decode(VALUES["CBOR"])
    with pytest.raises(NotAnObject, match="pip install cbor2"):
        encode(shown, VALUES["CBOR"])


def test_binary_data_in_cbor_is_shown_as_base64() -> None:
    assert decode(CBOR + b"\xa1\x41a\xd6\x42\x00\xff") == {"a": "AP8="}


@pytest.mark.parametrize("name", ["CBOR", "compressed JSON"])
@pytest.mark.parametrize("text", [".nan", "-.inf"])
def test_only_values_of_json_are_written(name: str, text: str) -> None:
    with pytest.raises(ValueError, match="JSON"):
        encode(KUBECTL["Gadget"] | load(f"spec: {text}".encode(), "f"), VALUES[name])


def test_an_incompressible_value_stays_in_its_frame() -> None:
    assert decode(VALUES["incompressible"]) == {"a": 1}
    assert compress(b'{"a":1}') == VALUES["incompressible"]


@pytest.mark.parametrize("size", [1, 127, 128, 16_383, 16_384, MAX_BYTES])
def test_values_of_all_sizes_are_compressed(size: int) -> None:
    for plain in (b"a" * size, random.Random(size).randbytes(size)):
        assert compress(plain).startswith(FRAME)
        assert decompress(compress(plain)) == plain


def test_a_value_that_the_api_server_would_not_decompress_is_not_compressed() -> None:
    plain = b"a" * (MAX_BYTES + 1)
    assert compress(plain) == plain


def test_unknown_fields_of_a_compressed_object_are_found() -> None:
    wrapper, _ = parse(decompress(VALUES["compressed protobuf"]))
    wrapper.raw += b"\xc2\x3e\x03new"
    later = compress(b"k8s\0" + wrapper.SerializeToString())
    assert has_unknown_fields(later)


@pytest.mark.parametrize("form", ["protobuf", "JSON", "CBOR"])
def test_text_that_is_not_utf8_is_shown_but_never_changed_silently(form: str) -> None:
    thing = {"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {}}
    forms = {"JSON": json.dumps(thing).encode(), "CBOR": cbor.dump(thing)}
    template = forms.get(form) or decompress(VALUES["compressed protobuf"])
    shown = decode(template)
    shown["metadata"]["annotations"] = {"a": "cut????"}
    value = encode(shown, template).replace(b"cut????", b"cut\xe9 \xe2\x82")
    assert decode(value)["metadata"]["annotations"] == {"a": "cut\ufffd \ufffd\ufffd"}
    with pytest.raises(ValueError, match="not UTF-8"):
        encode(decode(value), value)
    assert decode(encode(shown, value)) == shown

    # A real U+FFFD neither hides invalid text, nor counts as such.
    shown["metadata"]["annotations"] = {"a": "\ufffd", "b": "cut?"}
    valid = encode(shown, template)
    shown["metadata"]["annotations"] = {"a": "z", "b": "cut\ufffd"}
    with pytest.raises(ValueError, match="not UTF-8"):
        encode(shown, valid.replace(b"cut?", b"cut\xe9"))
    shown["metadata"]["annotations"]["a"] = "\ufffd"
    assert decode(encode(shown, valid)) == shown


CHECKSUM, LENGTH = "a compressed value with a wrong checksum", "a compressed value with an invalid length"
INVALID: dict[str, tuple[bytes, str]] = {
    "no header": (FRAME, CHECKSUM),
    "truncated": (VALUES["compressed JSON"][:-1], CHECKSUM),
    "a newer algorithm": (frame(2, b"{}"), "compressed with the unknown algorithm 2"),
    "no length": (frame(1, b""), LENGTH),
    "a length of 0": (frame(1, b"\0" + STREAM), LENGTH),
    "a padded length": (frame(1, b"\x82\0" + STREAM), LENGTH),
    "a length above the limit": (frame(1, b"\x81\x80\x5c" + STREAM), LENGTH),
    "an endless length": (frame(1, b"\x81" * 20), LENGTH),
    "longer than declared": (frame(1, b"\1" + STREAM), "a damaged compressed value"),
    "shorter than declared": (frame(1, b"\3" + STREAM), "a damaged compressed value"),
    "an unfinished stream": (frame(1, b"\2" + STREAM[:-1]), "a damaged compressed value"),
    "data after the stream": (frame(1, b"\2" + STREAM + b"x"), "a damaged compressed value"),
    "not DEFLATE": (frame(1, b"\2\xff"), "a damaged compressed value"),
    "a frame in a frame": (frame(0, frame(0, b"{}")), "not a Kubernetes object"),
} | {
    f"CBOR: {name}": (CBOR + data, "a damaged Kubernetes object")
    for name, data in {
        "nothing": b"",
        "truncated": VALUES["CBOR"][3:-1],
        "data after the object": b"\xa0\0",
        "a key twice": b"\xa2\x41a\1\x41a\2",
        "a key as bytes and as text": b"\xa2\x41a\1\x61a\2",
        "a number as a key": b"\xa1\1\1",
        "NaN": b"\xa1\x41a\xf9\x7e\0",
        "undefined": b"\xa1\x41a\xf7",
        "a shared value": b"\x82\xd8\x1c\x80\xd8\x1d\0",
        "base64 of a number": b"\xa1\x41a\xd6\1",
    }.items()
}


@pytest.mark.parametrize("name", INVALID)
def test_errors_say_what_is_wrong_with_a_value(name: str) -> None:
    value, reason = INVALID[name]
    with pytest.raises(NotAnObject) as raised:
        decode(value)
    assert str(raised.value) == reason


def test_no_more_than_the_declared_length_is_inflated() -> None:
    value = frame(1, b"\2" + zlib.compress(bytes(16 << 20), wbits=-15))
    tracemalloc.start()
    try:
        with pytest.raises(NotAnObject):
            decode(value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1 << 20
