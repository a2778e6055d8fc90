"""Starts etcd, and sends the same requests to it and to raftkv's store."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from raftkv.client import Client, Refused, rpcs
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import StatusError
from raftkv.store.mvcc import Store, validate
from tests.support.programs.etcd_programs import etcd_cluster

type Response = pb.RangeResponse | pb.TxnResponse | pb.CompactionResponse
METHODS: dict[type[Message], rpcs.Rpc[Any, Any]] = {
    pb.RangeRequest: rpcs.RANGE,
    pb.TxnRequest: rpcs.TXN,
    pb.CompactionRequest: rpcs.COMPACT,
}


@contextlib.contextmanager
def started_etcd_endpoint(tmp_path: Path, *flags: str) -> Iterator[str]:
    with etcd_cluster(tmp_path, 1, *flags) as running:
        yield running.endpoints


def ask_etcd(etcd: Client, request: Message) -> Message | str:
    try:
        response: Response = etcd.call(METHODS[type(request)], request)
    except Refused as error:
        return error.message
    header = response.header
    header.cluster_id = header.member_id = header.raft_term = 0
    return response


def ask_store(store: Store, request: Message) -> Message | str:
    response: Response
    try:
        if isinstance(request, pb.RangeRequest):
            validate.check_range(request)
            response = pb.RangeResponse.FromString(b"".join(store.range(request)))
        elif isinstance(request, pb.TxnRequest):
            finish(validate.check_txn(request, 128))
            response = pb.TxnResponse.FromString(store.txn(request))
        else:
            assert isinstance(request, pb.CompactionRequest)
            store.compact(request.revision)
            response = pb.CompactionResponse()
    except StatusError as error:
        return error.message
    response.header.revision = store.revision
    return response
