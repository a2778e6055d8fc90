#!/usr/bin/env bash
# In protobuf for Python 7.36.2, replacing `_descriptor_pool.Default()` in a generated module with a private pool does
# not isolate the module. Its call of `BuildTopDescriptorsAndMessages` still registers every message in the default pool,
# but only with the implementation in plain Python. With the usual one, upb, the edit seems to work.
#
# python-etcd3 0.12.0 loads only with the implementation in plain Python. An etcd client that was isolated in this way
# therefore still clashes with it. Build the classes with `message_factory.GetMessageClass` instead.
set -euo pipefail
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check protobuf==7.36.2 grpcio-tools==1.85.1

echo 'syntax = "proto3"; package mvccpb; message KeyValue { bytes key = 1; }' >kv.proto
venv/bin/python -m grpc_tools.protoc -I. --python_out=. kv.proto
sed 's/_descriptor_pool.Default()/_descriptor_pool.DescriptorPool()/' kv_pb2.py >private_pb2.py

diff - <(for implementation in upb python; do
  PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION=$implementation venv/bin/python -c '
import private_pb2
from google.protobuf import descriptor_pool

assert private_pb2.DESCRIPTOR.pool is not descriptor_pool.Default()
try:
    print("the default pool has", descriptor_pool.Default().FindMessageTypeByName("mvccpb.KeyValue").full_name)
except KeyError:
    print("isolated")
'
done) <<'OUTPUT'
isolated
the default pool has mvccpb.KeyValue
OUTPUT
echo "as described"
