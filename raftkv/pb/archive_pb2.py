"""Generated from proto/raftkv/pb/archive.proto by `make generate`. Do not edit."""

import raftkv.pb.kv_pb2 as _kv_pb2
import raftkv.pb.log_pb2 as _log_pb2
from raftkv.pb.descriptors import POOL as _POOL
from raftkv.pb.descriptors import message_class as _message_class

DESCRIPTOR = _POOL.AddSerializedFile(b'\n\x17raftkv/pb/archive.proto\x12\x08raftkvpb\x1a\x12raftkv/pb/kv.proto\x1a\x13raftkv/pb/log.proto".\n\x0cArchiveLabel\x12\x1e\n\nrecipients\x18\x01 \x03(\tR\nrecipients"\xa5\x02\n\x10TimelineManifest\x12\x1d\n\ncluster_id\x18\x01 \x01(\x04R\tclusterId\x12\x18\n\x07members\x18\x02 \x03(\tR\x07members\x12.\n\x08ancestry\x18\x03 \x01(\x0b2\x12.raftkvpb.AncestryR\x08ancestry\x12J\n\nsupersedes\x18\x04 \x03(\x0b2*.raftkvpb.TimelineManifest.SupersedesEntryR\nsupersedes\x12\x1d\n\nsilence_ms\x18\x05 \x01(\x04R\tsilenceMs\x1a=\n\x0fSupersedesEntry\x12\x10\n\x03key\x18\x01 \x01(\tR\x03key\x12\x14\n\x05value\x18\x02 \x01(\x04R\x05value:\x028\x01"\x90\x01\n\x0fArchivedChanges\x12\x1a\n\x08timeline\x18\x01 \x01(\tR\x08timeline\x121\n\x07entries\x18\x02 \x03(\x0b2\x17.raftkvpb.ArchivedEntryR\x07entries\x12.\n\x06hashes\x18\x03 \x03(\x0b2\x16.raftkvpb.ArchivedHashR\x06hashes"\xbc\x01\n\rArchivedEntry\x12\x14\n\x05index\x18\x01 \x01(\x04R\x05index\x12"\n\x03kvs\x18\x02 \x03(\x0b2\x10.mvccpb.KeyValueR\x03kvs\x12\x12\n\x04term\x18\x03 \x01(\x04R\x04term\x12\x17\n\x07time_us\x18\x04 \x01(\x03R\x06timeUs\x12,\n\x05items\x18\x05 \x03(\x0b2\x16.raftkvpb.ArchivedItemR\x05items\x12\x16\n\x06hashed\x18\x06 \x01(\x08R\x06hashed"q\n\x0cArchivedItem\x12\x14\n\x05table\x18\x01 \x01(\x0cR\x05table\x12\x10\n\x03key\x18\x02 \x01(\x0cR\x03key\x12\x19\n\x05value\x18\x03 \x01(\x0cH\x00R\x05value\x88\x01\x01\x12\x14\n\x05place\x18\x04 \x01(\x04R\x05placeB\x08\n\x06_value"V\n\x0cArchivedHash\x12\x14\n\x05index\x18\x01 \x01(\x04R\x05index\x12\x18\n\x07version\x18\x02 \x01(\rR\x07version\x12\x16\n\x06digest\x18\x03 \x01(\x0cR\x06digest"O\n\rArchivedChunk\x12\x12\n\x04base\x18\x01 \x01(\tR\x04base\x12\x16\n\x06offset\x18\x02 \x01(\x04R\x06offset\x12\x12\n\x04data\x18\x03 \x01(\x0cR\x04datab\x06proto3')

ArchiveLabel = _message_class(DESCRIPTOR.message_types_by_name["ArchiveLabel"], __name__)
TimelineManifest = _message_class(DESCRIPTOR.message_types_by_name["TimelineManifest"], __name__)
ArchivedChanges = _message_class(DESCRIPTOR.message_types_by_name["ArchivedChanges"], __name__)
ArchivedEntry = _message_class(DESCRIPTOR.message_types_by_name["ArchivedEntry"], __name__)
ArchivedItem = _message_class(DESCRIPTOR.message_types_by_name["ArchivedItem"], __name__)
ArchivedHash = _message_class(DESCRIPTOR.message_types_by_name["ArchivedHash"], __name__)
ArchivedChunk = _message_class(DESCRIPTOR.message_types_by_name["ArchivedChunk"], __name__)
