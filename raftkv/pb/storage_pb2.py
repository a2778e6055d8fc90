"""Generated from proto/raftkv/pb/storage.proto by `make generate`. Do not edit."""

from raftkv.pb.descriptors import POOL as _POOL
from raftkv.pb.descriptors import message_class as _message_class

DESCRIPTOR = _POOL.AddSerializedFile(b'\n\x17raftkv/pb/storage.proto\x12\x08raftkvpb"\xdd\x01\n\x08Manifest\x12\x1e\n\ngeneration\x18\x01 \x01(\x04R\ngeneration\x12\x10\n\x03end\x18\x02 \x01(\x04R\x03end\x12\x14\n\x05swept\x18\x03 \x01(\x04R\x05swept\x122\n\x08segments\x18\x04 \x03(\x0b2\x16.raftkvpb.SegmentEntryR\x08segments\x12\'\n\x06tables\x18\x05 \x03(\x0b2\x0f.raftkvpb.TableR\x06tables\x12,\n\x06deltas\x18\x06 \x03(\x0b2\x14.raftkvpb.DeltaEntryR\x06deltas"@\n\nDeltaEntry\x12\x16\n\x06serial\x18\x01 \x01(\x04R\x06serial\x12\x1a\n\x08checksum\x18\x02 \x01(\x07R\x08checksum"\xd5\x01\n\x0cSegmentEntry\x12\x16\n\x06serial\x18\x01 \x01(\x04R\x06serial\x12!\n\x0cvalues_bytes\x18\x02 \x01(\x04R\x0bvaluesBytes\x12\x1f\n\x0bindex_bytes\x18\x03 \x01(\x04R\nindexBytes\x12%\n\x0eindex_checksum\x18\x04 \x01(\x07R\rindexChecksum\x12\x12\n\x04dead\x18\x05 \x01(\x0cR\x04dead\x12\x14\n\x05first\x18\x06 \x01(\x04R\x05first\x12\x18\n\x07removed\x18\x07 \x01(\x08R\x07removed"N\n\x0cSegmentIndex\x12\x12\n\x04keys\x18\x01 \x03(\x0cR\x04keys\x12*\n\x07columns\x18\x02 \x03(\x0b2\x10.raftkvpb.ColumnR\x07columns"0\n\x06Column\x12\x12\n\x04type\x18\x01 \x01(\tR\x04type\x12\x12\n\x04data\x18\x02 \x01(\x0cR\x04data"a\n\x05Table\x12\x12\n\x04name\x18\x01 \x01(\x0cR\x04name\x12\x12\n\x04keys\x18\x02 \x03(\x0cR\x04keys\x12\x16\n\x06values\x18\x03 \x03(\x0cR\x06values\x12\x18\n\x07deleted\x18\x04 \x03(\x0cR\x07deletedb\x06proto3')

Manifest = _message_class(DESCRIPTOR.message_types_by_name["Manifest"], __name__)
DeltaEntry = _message_class(DESCRIPTOR.message_types_by_name["DeltaEntry"], __name__)
SegmentEntry = _message_class(DESCRIPTOR.message_types_by_name["SegmentEntry"], __name__)
SegmentIndex = _message_class(DESCRIPTOR.message_types_by_name["SegmentIndex"], __name__)
Column = _message_class(DESCRIPTOR.message_types_by_name["Column"], __name__)
Table = _message_class(DESCRIPTOR.message_types_by_name["Table"], __name__)
