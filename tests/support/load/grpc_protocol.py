"""The paths of etcd's methods, and the framing of gRPC messages."""

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
TXN = "/etcdserverpb.KV/Txn"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
COMPACT = "/etcdserverpb.KV/Compact"
WATCH = "/etcdserverpb.Watch/Watch"
STATUS = "/etcdserverpb.Maintenance/Status"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"

FRAME_HEAD_BYTES = 5
"""Size of the header of a gRPC message: a flag and the length."""


def frame(message: bytes) -> bytes:
    """Return an uncompressed message with its gRPC header."""
    return b"\0" + len(message).to_bytes(4, "big") + message


def unframe(data: bytes) -> tuple[list[bytes], bytes]:
    """Return the complete messages in `data` without their gRPC headers, and the bytes after the last one."""
    messages, position = [], 0
    while (begin := position + FRAME_HEAD_BYTES) <= len(data):
        end = begin + int.from_bytes(data[position + 1 : begin], "big")
        if end > len(data):
            break
        messages.append(data[begin:end])
        position = end
    return messages, data[position:]
