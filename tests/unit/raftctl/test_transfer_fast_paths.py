"""The short cuts of export, import and their diff give the same results as the general ways."""

import base64
import difflib
import io
import itertools
import json
import random

from raftctl.kubernetes.encryption import Keyring
from raftctl.printers.view import View
from raftctl.revert.diff import diff
from raftctl.revert.plan import Change
from raftctl.transfer.lines import Reader, Record, encode
from raftkv.admin.browse.diff import hunks
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeResponse

VALUES = [
    *(b"", b"a", b" a ", b"a\n", b"a\tb", b'"\\', b"\x7f", "é\u2028".encode(), b"\xff", b"k8s:enc:aescbc:v1:k:x"),
    *(b'{"a":1}', b" [1]", b"{", b"x" * 65_536, b"x" * 65_537),
]


def test_the_diff_of_a_line_is_that_of_the_view() -> None:
    view = View(Keyring())
    for old, new in itertools.permutations([None, *(KeyValue(key=b"k", value=value) for value in VALUES)], 2):
        assert diff(Change(b"k", new, old), view, "").split("\n")[2:] == list(view.diff(old, new))


def test_short_texts_have_the_hunks_of_difflib() -> None:
    for old, new in itertools.product([[], [""], ["a"], ["b", "c"]], repeat=2):
        assert list(hunks(old, new)) == list(difflib.unified_diff(old, new, lineterm=""))[2:]


def test_lines_are_those_of_the_json_module_and_are_read_back() -> None:
    def field(name: str, data: bytes) -> dict[str, str]:
        text = data.decode(errors="replace")
        is_text = text.encode() == data and all(one in "\t\n\r" or (one >= " " and one != "\x7f") for one in text)
        return {name: text} if is_text else {f"{name}_base64": base64.b64encode(data).decode()}

    generator = random.Random(1)
    texts = sorted({*VALUES, *(b"a%c" % code for code in range(256))} - {b""})
    records = [Record(key, generator.choice(texts), *generator.choice([(0, 0), (0, 0), (-5, 7)])) for key in texts]
    page = RangeResponse(kvs=[KeyValue(key=one.key, value=one.value, lease=one.lease) for one in records])
    exported = b"".join(encode([page], {-5: 7}, 1, b""))
    for line, (key, value, lease, ttl) in zip(exported.decode().split("\n"), records, strict=False):
        fields = field("key", key) | field("value", value) | ({"lease": f"{lease:016x}", "ttl": ttl} if lease else {})
        assert line == json.dumps(fields, separators=(",", ":"))
    assert list(Reader(io.BytesIO(exported).readlines, "file")) == records
