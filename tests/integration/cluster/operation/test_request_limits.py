"""Requests that are nested too deeply, or have too long a name or URL, are refused with their limit."""

import json
import urllib.error
import urllib.request
from collections.abc import Iterator

import grpc
import pytest

from raftkv.client import Client, Get, Put, Txn
from raftkv.pb import members_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.descriptors import MAX_TXN_NESTING, NESTING_REMEDY
from raftkv.protocol.wire import bytes_field, field_tag
from raftkv.server.api.messages import MAX_LISTED_MEMBERS, MAX_MEMBER_BYTES, MAX_NAME_BYTES
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve

TXN = "/etcdserverpb.KV/Txn"


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp("server")
    with serve("raftkv", directory, flags=["--audit-log", str(directory / "audit.log")]) as endpoint:
        yield endpoint


def call(endpoint: str, path: str, request: bytes) -> bytes:
    with grpc.insecure_channel(endpoint) as channel:
        response: bytes = channel.unary_unary(path)(request, timeout=CALL_SECONDS)
        return response


def refusal(endpoint: str, path: str, request: bytes) -> str | None:
    with pytest.raises(grpc.RpcError) as caught:
        call(endpoint, path, request)
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT
    return caught.value.details()


def nested(levels: int) -> bytes:
    txn = pb.TxnRequest(success=[{"request_put": {"key": b"k"}}, {"request_range": {"key": b"k"}}]).SerializeToString()
    for _ in range(levels):
        txn = bytes_field(field_tag(pb.TxnRequest, "success"), bytes_field(field_tag(pb.RequestOp, "request_txn"), txn))
    return txn


def post(endpoint: str, levels: int) -> tuple[int, str]:
    put = '{"success":[{"request_put":{"key":"aw=="}},{"request_range":{"key":"aw=="}}]}'
    body = '{"success":[{"request_txn":' * levels + put + "}]}" * levels
    try:
        with urllib.request.urlopen(f"http://{endpoint}/v3/kv/txn", body.encode(), CALL_SECONDS) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)["message"]


def test_the_deepest_transaction_runs_and_its_response_can_be_read(live: str) -> None:
    response = pb.TxnResponse.FromString(call(live, TXN, nested(MAX_TXN_NESTING)))
    for _ in range(MAX_TXN_NESTING):
        response = response.responses[0].response_txn
    assert response.responses[1].response_range.kvs[0].key == b"k"
    status, text = post(live, MAX_TXN_NESTING)
    assert (status, text.count("response_txn"), '"key":"aw=="' in text) == (200, MAX_TXN_NESTING, True)


@pytest.mark.parametrize("levels", [MAX_TXN_NESTING + 1, MAX_TXN_NESTING + 2, 126, 5000])
def test_a_deeper_transaction_is_refused_before_it_is_proposed(live: str, levels: int) -> None:
    def index() -> int:
        return pb.StatusResponse.FromString(call(live, "/etcdserverpb.Maintenance/Status", b"")).raftIndex

    call(live, TXN, nested(0))
    before = index()
    text = f"raftkv: the transaction is nested too deeply, or malformed: {NESTING_REMEDY}"
    assert refusal(live, TXN, nested(levels)) == text
    status, text = post(live, levels)
    assert (status, text.endswith(NESTING_REMEDY), index()) == (400, True, before)


def test_the_client_has_the_same_limit(live: str) -> None:
    txn = Txn(then=[Put("k", "v"), Get("k")])
    for _ in range(MAX_TXN_NESTING - 1):
        txn = Txn(then=[txn])
    with Client(live, timeout=CALL_SECONDS) as client:
        assert client.txn(then=[txn]).succeeded
        with pytest.raises(ValueError, match=NESTING_REMEDY):
            client.txn(otherwise=[Txn(then=[txn])])


@pytest.mark.parametrize("kind", ["user", "role"])
def test_new_names_are_limited(live: str, kind: str) -> None:
    def request(name: str) -> tuple[str, str, bytes]:
        # The name is the first field of both requests.
        return live, f"/etcdserverpb.Auth/{kind.title()}Add", pb.AuthRoleAddRequest(name=name).SerializeToString()

    for name in ("x" * MAX_NAME_BYTES, "system:node:山田\u3000太郎 <a@b>"):
        call(*request(name))
    assert refusal(*request("é" * 513)) == f"raftkv: the name of the {kind} has 1,026 bytes: use at most 1,024"
    for character in "\0\r\n\x1b\x7f\x9b":
        text = f"raftkv: the name of the {kind} contains the control character {character!r}: remove it"
        assert refusal(*request(f"ann{character}")) == text


def test_members_are_limited(live: str) -> None:
    urls = [f"http://127.0.0.1:{port}" for port in range(10_000, 11_000)]
    reconcile = "/raftkvpb.Members/Reconcile"
    many = [pb.Member(name=url, peerURLs=[url]) for url in urls]
    for path, request, limit in (
        ("/etcdserverpb.Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=urls, isLearner=True), MAX_MEMBER_BYTES),
        ("/etcdserverpb.Cluster/MemberUpdate", pb.MemberUpdateRequest(ID=1, peerURLs=urls), MAX_MEMBER_BYTES),
        (reconcile, members_pb2.ReconcileRequest(members=[pb.Member(peerURLs=urls)], dry_run=True), MAX_MEMBER_BYTES),
        (reconcile, members_pb2.ReconcileRequest(members=many, dry_run=True), MAX_LISTED_MEMBERS),
    ):
        assert str(refusal(live, path, request.SerializeToString())).endswith(f": use at most {limit:,}")
