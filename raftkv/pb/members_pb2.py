"""Generated from proto/raftkv/pb/members.proto by `make generate`. Do not edit."""

import raftkv.pb.rpc_pb2 as _rpc_pb2
from raftkv.pb.descriptors import POOL as _POOL
from raftkv.pb.descriptors import message_class as _message_class

DESCRIPTOR = _POOL.AddSerializedFile(b'\n\x17raftkv/pb/members.proto\x12\x08raftkvpb\x1a\x13raftkv/pb/rpc.proto"\x14\n\x12KeepHistoryRequest"}\n\x13KeepHistoryResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06header\x12\x18\n\x07history\x18\x02 \x01(\tR\x07history\x12\x16\n\x06others\x18\x03 \x03(\tR\x06others"\xd6\x01\n\x10ReconcileRequest\x12.\n\x07members\x18\x01 \x03(\x0b2\x14.etcdserverpb.MemberR\x07members\x12#\n\rallow_removal\x18\x02 \x01(\x08R\x0callowRemoval\x12\x17\n\x07dry_run\x18\x03 \x01(\x08R\x06dryRun\x123\n\x08expected\x18\x04 \x03(\x0b2\x17.raftkvpb.ReconcileStepR\x08expected\x12\x1f\n\x0bremove_only\x18\x05 \x01(\x08R\nremoveOnly"\xf3\x01\n\x11ReconcileResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06header\x12+\n\x04done\x18\x02 \x01(\x0b2\x17.raftkvpb.ReconcileStepR\x04done\x125\n\tremaining\x18\x03 \x03(\x0b2\x17.raftkvpb.ReconcileStepR\tremaining\x12\x1a\n\x08obstacle\x18\x04 \x01(\tR\x08obstacle\x12(\n\x04lost\x18\x05 \x03(\x0b2\x14.etcdserverpb.MemberR\x04lost"\xad\x01\n\rReconcileStep\x126\n\x06action\x18\x01 \x01(\x0e2\x1e.raftkvpb.ReconcileStep.ActionR\x06action\x12,\n\x06member\x18\x02 \x01(\x0b2\x14.etcdserverpb.MemberR\x06member"6\n\x06Action\x12\x07\n\x03ADD\x10\x00\x12\x0b\n\x07PROMOTE\x10\x01\x12\n\n\x06UPDATE\x10\x02\x12\n\n\x06REMOVE\x10\x03"Y\n\x0cRelayRequest\x12\x1b\n\tmember_id\x18\x01 \x01(\x04R\x08memberId\x12\x12\n\x04path\x18\x02 \x01(\tR\x04path\x12\x18\n\x07request\x18\x03 \x01(\x0cR\x07request"a\n\rRelayResponse\x124\n\x06header\x18\x01 \x01(\x0b2\x1c.etcdserverpb.ResponseHeaderR\x06header\x12\x1a\n\x08response\x18\x02 \x01(\x0cR\x08response2\xd5\x01\n\x07Members\x12D\n\tReconcile\x12\x1a.raftkvpb.ReconcileRequest\x1a\x1b.raftkvpb.ReconcileResponse\x128\n\x05Relay\x12\x16.raftkvpb.RelayRequest\x1a\x17.raftkvpb.RelayResponse\x12J\n\x0bKeepHistory\x12\x1c.raftkvpb.KeepHistoryRequest\x1a\x1d.raftkvpb.KeepHistoryResponseb\x06proto3')

KeepHistoryRequest = _message_class(DESCRIPTOR.message_types_by_name["KeepHistoryRequest"], __name__)
KeepHistoryResponse = _message_class(DESCRIPTOR.message_types_by_name["KeepHistoryResponse"], __name__)
ReconcileRequest = _message_class(DESCRIPTOR.message_types_by_name["ReconcileRequest"], __name__)
ReconcileResponse = _message_class(DESCRIPTOR.message_types_by_name["ReconcileResponse"], __name__)
ReconcileStep = _message_class(DESCRIPTOR.message_types_by_name["ReconcileStep"], __name__)
RelayRequest = _message_class(DESCRIPTOR.message_types_by_name["RelayRequest"], __name__)
RelayResponse = _message_class(DESCRIPTOR.message_types_by_name["RelayResponse"], __name__)
