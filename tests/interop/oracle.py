"""Starts etcd, and sends the same requests to it and to raftkv's store."""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
from google.protobuf.message import Message

from raftkv.client import Client, ClientError, Refused
from raftkv.client import requests as rpc
from raftkv.mvcc import Store, validate
from raftkv.pb import rpc_pb2 as pb
from raftkv.status import StatusError
from raftkv.steps import finish
from tests.support.etcd_programs import find
from tests.support.processes import START_SECONDS, free_ports


@contextlib.contextmanager
def started_etcd_endpoint(tmp_path: Path, *flags: str) -> Iterator[str]:
    client_port, peer_port = free_ports(2)
    client_url, peer_url = f"http://127.0.0.1:{client_port}", f"http://127.0.0.1:{peer_port}"
    command = [find("etcd"), "--data-dir", str(tmp_path / "etcd"), "--listen-client-urls", client_url]
    command += ["--advertise-client-urls", client_url, "--listen-peer-urls", peer_url]
    command += ["--initial-advertise-peer-urls", peer_url, "--initial-cluster", f"default={peer_url}", *flags]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        with Client(client_url, timeout=5.0) as client:
            deadline = time.monotonic() + START_SECONDS
            while True:
                assert time.monotonic() < deadline, "etcd does not start"
                with contextlib.suppress(ClientError, grpc.RpcError):
                    client.range("ready")
                    break
                time.sleep(0.05)
        yield client_url.removeprefix("http://")
    finally:
        process.kill()
        process.wait()


def ask_etcd(etcd: Client, request: Message) -> Message | str:
    method = {pb.RangeRequest: rpc.RANGE, pb.TxnRequest: rpc.TXN, pb.CompactionRequest: rpc.COMPACT}[type(request)]
    try:
        response = etcd.call(method, request)  # type: ignore[arg-type]
    except Refused as error:
        return error.message
    header = response.header
    header.cluster_id = header.member_id = header.raft_term = 0
    return response


def ask_store(store: Store, request: Message) -> Message | str:
    response: Message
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
    response.header.revision = store.revision  # type: ignore[attr-defined]
    return response
