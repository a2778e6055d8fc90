"""Generated from proto/raftkv/pb/backup.proto by `make generate`. Do not edit."""

import raftkv.pb.rpc_pb2 as _rpc_pb2
from raftkv.pb.descriptors import POOL as _POOL
from raftkv.pb.descriptors import message_class as _message_class

DESCRIPTOR = _POOL.AddSerializedFile(b'\n\x16raftkv/pb/backup.proto\x12\x08raftkvpb\x1a\x13raftkv/pb/rpc.proto"\x11\n\x0fTimelineRequest"\xea\x01\n\x10TimelineResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06header\x12\x1a\n\x08timeline\x18\x02 \x01(\tR\x08timeline\x12\x10\n\x03url\x18\x03 \x01(\tR\x03url\x12\x16\n\x06parent\x18\x04 \x01(\tR\x06parent\x12\'\n\x0fparent_revision\x18\x05 \x01(\x03R\x0eparentRevision\x12"\n\nlast_index\x18\x06 \x01(\x04H\x00R\tlastIndex\x88\x01\x01B\r\n\x0b_last_index2K\n\x06Backup\x12A\n\x08Timeline\x12\x19.raftkvpb.TimelineRequest\x1a\x1a.raftkvpb.TimelineResponseb\x06proto3')

TimelineRequest = _message_class(DESCRIPTOR.message_types_by_name["TimelineRequest"], __name__)
TimelineResponse = _message_class(DESCRIPTOR.message_types_by_name["TimelineResponse"], __name__)
