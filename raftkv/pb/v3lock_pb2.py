"""Generated from proto/raftkv/pb/v3lock.proto by `make generate`. Do not edit."""

import raftkv.pb.rpc_pb2 as _rpc_pb2
from raftkv.pb.descriptors import POOL as _POOL
from raftkv.pb.descriptors import message_class as _message_class

DESCRIPTOR = _POOL.AddSerializedFile(b'\n\x16raftkv/pb/v3lock.proto\x12\x08v3lockpb\x1a\x13raftkv/pb/rpc.proto"7\n\x0bLockRequest\x12\x12\n\x04name\x18\x01 \x01(\x0cR\x04name\x12\x14\n\x05lease\x18\x02 \x01(\x03R\x05lease"V\n\x0cLockResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06header\x12\x10\n\x03key\x18\x02 \x01(\x0cR\x03key"!\n\rUnlockRequest\x12\x10\n\x03key\x18\x01 \x01(\x0cR\x03key"F\n\x0eUnlockResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06header2z\n\x04Lock\x125\n\x04Lock\x12\x15.v3lockpb.LockRequest\x1a\x16.v3lockpb.LockResponse\x12;\n\x06Unlock\x12\x17.v3lockpb.UnlockRequest\x1a\x18.v3lockpb.UnlockResponseb\x06proto3')

LockRequest = _message_class(DESCRIPTOR.message_types_by_name["LockRequest"], __name__)
LockResponse = _message_class(DESCRIPTOR.message_types_by_name["LockResponse"], __name__)
UnlockRequest = _message_class(DESCRIPTOR.message_types_by_name["UnlockRequest"], __name__)
UnlockResponse = _message_class(DESCRIPTOR.message_types_by_name["UnlockResponse"], __name__)
