"""An edit of a Kubernetes object keeps every other value."""

import pytest

from raftctl.edit import edited
from raftctl.kubernetes import cbor
from raftctl.kubernetes.encode import encode
from raftctl.kubernetes.objects import PROTOBUF, decode
from raftctl.kubernetes.schema import message_class
from raftctl.kubernetes.yaml import dump, load

LONG = [
    "0.1234567890123456789012",
    "123456789012345678901234567890",
    "-9223372036854775809",
    "1.00000000000000000001e5",
]
SPELLED = ["1.10", "1.0", "1e3", "1E+22", "1e-7", "-0.0", "1.2345678901234568e18", "10000000000000000000000"]
BEYOND = ["1e400", "1e-400", "9" * 400, r'"\ud800"']


def widget(spec):
    return f'{{"apiVersion":"example.com/v1","kind":"Widget","metadata":{{"name":"w"}},"spec":{spec}}}\n'.encode()


def replaced(stored, old, new):
    text = dump(decode(stored))
    assert old in text
    return edited(load(text.replace(old, new, 1).encode(), "f"), stored)


@pytest.mark.parametrize("value", LONG + SPELLED + BEYOND, ids=lambda value: value[:30])
def test_a_value_that_is_not_edited_keeps_its_text(value):
    stored = widget(f'{{"a":{value},"b":[{{"c":{value}}}],"z":"old"}}')
    assert replaced(stored, "z: old", "z: new") == stored.replace(b"old", b"new")


@pytest.mark.parametrize("number", LONG)
def test_a_long_number_can_be_moved_typed_and_shortened(number):
    assert replaced(widget(f"[{number}]"), "spec:\n", "spec:\n- 1\n") == widget(f"[1,{number}]")
    assert replaced(widget("[7]"), "- 7", f"- {number}") == widget(f"[{number}]")
    assert replaced(widget("[0.10000000000000000001]"), "0000000000000000001", "") == widget("[0.1]")


def test_a_number_can_become_a_boolean_or_a_string():
    assert replaced(widget("[1.0,2]"), "- 1\n- 2", '- true\n- "2"') == widget('[true,"2"]')


def test_cbor_keeps_a_whole_float():
    stored = cbor.dump(decode(widget('{"a":1.0,"z":"old"}')))
    assert replaced(stored, "z: old", "z: new") == stored.replace(b"old", b"new")


def test_json_inside_protobuf_keeps_its_numbers():
    kind = {"apiVersion": "apps/v1", "kind": "ControllerRevision"}
    empty = PROTOBUF + message_class("k8s.io/apimachinery/pkg/runtime", "Unknown")(typeMeta=kind).SerializeToString()
    data = f"[{LONG[0]},1.10]".encode()
    stored = encode(kind | {"metadata": {"name": "old"}, "data": decode(data), "revision": 1}, empty)
    assert data in replaced(stored, "revision: 1", "revision: 2")
