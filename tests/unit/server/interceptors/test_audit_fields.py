"""The recorded fields of requests and responses, which must not contain secrets."""

import json

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message_factory import GetMessages

from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.interceptors import audit_fields
from raftkv.server.interceptors.audit import response_fields
from raftkv.server.interceptors.audit_fields import message_fields, request_fields, request_type
from raftkv.server.rpcs import RPCS
from tests.support.builders.filled_messages import SECRETS, fill

PATHS = sorted(path for path in RPCS if RPCS[path].audited)


@pytest.mark.parametrize("path", PATHS)
def test_no_request_reveals_a_secret(path: str) -> None:
    message = request_type(path)()
    fill(message)
    recorded = json.dumps(message_fields(message))
    assert "s3cret" not in recorded
    wanted = [f.name for f in message.DESCRIPTOR.fields if f.name in ("key", "range_end", "name", "role", "user")]
    for name in wanted:
        assert f"<{name}>" in recorded


@pytest.mark.parametrize("name", sorted(SECRETS))
@pytest.mark.parametrize("nested", [False, True], ids=["text", "message"])
def test_a_new_request_does_not_reveal_a_field_with_the_name_of_a_secret(name: str, nested: bool) -> None:
    file = FileDescriptorProto(name="new.proto", syntax="proto3")
    fields = file.message_type.add(name="NewRequest").field
    fields.add(name="key", number=1, type="TYPE_STRING")
    fields.add(name=name, number=2, **({"type_name": ".NewRequest"} if nested else {"type": "TYPE_STRING"}))
    request = GetMessages([file])["NewRequest"](key="k", **{name: {"key": "s3cret"} if nested else "s3cret"})
    assert message_fields(request) == {"key": "k"}


def test_all_operations_of_a_transaction_are_recorded() -> None:
    inner = pb.TxnRequest(failure=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"c", range_end=b"d"))])
    txn = pb.TxnRequest(
        compare=[pb.Compare(key=b"a", value=b"s3cret")],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=b"b", value=b"s3cret", lease=7))],
        failure=[pb.RequestOp(request_txn=inner)],
    )
    assert request_fields(pb.TxnRequest, txn.SerializeToString()) == {
        "compare": [{"key": "a"}],
        "success": [{"request_put": {"key": "b", "lease": 7}}],
        "failure": [{"request_txn": {"failure": [{"request_delete_range": {"key": "c", "range_end": "d"}}]}}],
    }


def test_a_huge_transaction_is_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_fields, "MAX_MESSAGES", 3)
    recorded = message_fields(pb.TxnRequest(compare=[pb.Compare(key=b"a")] * 10))
    assert recorded == {"compare": [{"key": "a"}] * 2, "compare_omitted": 8, "truncated": True}


def test_text_and_binary_keys_are_recorded_differently() -> None:
    assert message_fields(pb.PutRequest(key=b"/9g=")) == {"key": "/9g="}
    assert message_fields(pb.PutRequest(key=b"\xff\xd8")) == {"key_base64": "/9g="}
    assert message_fields(pb.PutRequest(key=b"x" * 5000)) == {"key": "x" * 1024, "key_bytes": 5000}


def test_granted_permissions_are_recorded() -> None:
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"a", range_end=b"\0")
    recorded = message_fields(pb.AuthRoleGrantPermissionRequest(name="r", perm=permission))
    assert recorded == {"name": "r", "perm": {"permType": "READWRITE", "key": "a", "range_end": "\0"}}


def test_default_enum_values_are_recorded() -> None:
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=b"a")
    recorded = message_fields(pb.AuthRoleGrantPermissionRequest(name="r", perm=permission))
    assert recorded == {"name": "r", "perm": {"permType": "READ", "key": "a"}}
    assert message_fields(pb.AlarmRequest()) == {"action": "GET", "alarm": "NONE"}


def test_malformed_requests_are_recorded_by_size() -> None:
    assert request_fields(pb.PutRequest, b"\xff\xff") == {"malformed_bytes": 2}


def test_fields_of_responses() -> None:
    header = pb.ResponseHeader(cluster_id=2**64 - 1, member_id=2**64 - 1, revision=2**62, raft_term=2**62)
    put = pb.PutResponse(header=header).SerializeToString()
    assert response_fields("/etcdserverpb.KV/Put", put) == {"revision": 2**62}
    for succeeded in (True, False):
        txn = pb.TxnResponse(header=pb.ResponseHeader(revision=3), succeeded=succeeded).SerializeToString()
        assert response_fields("/etcdserverpb.KV/Txn", [txn]) == {"revision": 3, "succeeded": succeeded}
    grant = pb.LeaseGrantResponse(header=header, ID=2**62, TTL=5).SerializeToString()
    assert response_fields("/etcdserverpb.Lease/LeaseGrant", grant) == {"revision": 2**62, "ID": 2**62}
    assert response_fields("/etcdserverpb.Maintenance/MoveLeader", b"") == {}
