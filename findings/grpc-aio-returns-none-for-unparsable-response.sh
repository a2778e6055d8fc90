#!/usr/bin/env bash
# If a response cannot be deserialized, the synchronous client of grpcio raises an error with the code INTERNAL, as the
# gRPC documentation of status codes specifies. The client of grpc.aio returns None, and reports the code OK.
#
# The server below sends a valid message whose field 1 holds bytes. The client's schema has a string there, as after an
# incompatible change. A caller that treats None as "not found" gets a wrong result instead of an error.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet --disable-pip-version-check grpcio==1.85.1 protobuf==7.36.2

diff - <("$directory/venv/bin/python" -c '
import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor

import grpc
from google.protobuf.wrappers_pb2 import BytesValue, StringValue

logging.disable()
get = grpc.unary_unary_rpc_method_handler(lambda *_: BytesValue(value=b"\xff").SerializeToString())
server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Store", {"Get": get})])
port = server.add_insecure_port("127.0.0.1:0")
server.start()

with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
    try:
        channel.unary_unary("/Store/Get", response_deserializer=StringValue.FromString)(b"")
    except grpc.RpcError as error:
        print("sync raises", error.code().name)


async def main():
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        call = channel.unary_unary("/Store/Get", response_deserializer=StringValue.FromString)(b"")
        print("aio returns", await call, "with", (await call.code()).name)


asyncio.run(main())
server.stop(None)
') <<'OUTPUT'
sync raises INTERNAL
aio returns None with OK
OUTPUT
echo "as described"
