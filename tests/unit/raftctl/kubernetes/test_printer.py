"""Watch events whose previous value has been compacted."""

import pytest

from raftctl.kubernetes.encryption import Keyring
from raftctl.printers.view import View
from raftctl.printers.yaml import YamlPrinter
from raftkv.pb import kv_pb2, rpc_pb2


@pytest.mark.parametrize(
    ("event", "heading"),
    [
        (kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=b"{}", create_revision=7, mod_revision=7)), "/dev/null"),
        (kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=b"{}", create_revision=3, mod_revision=7)), "k\tcompacted"),
        (kv_pb2.Event(type="DELETE", kv=kv_pb2.KeyValue(key=b"k", mod_revision=7)), "k\tcompacted"),
    ],
)
def test_a_key_with_a_compacted_previous_value_is_not_shown_as_new(
    event: kv_pb2.Event, heading: str, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    YamlPrinter(hexadecimal=False, view=View(Keyring())).keys(rpc_pb2.WatchResponse(events=[event]))
    assert capsysbinary.readouterr().out.decode().splitlines()[0] == f"--- {heading}"
