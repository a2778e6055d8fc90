"""The call with which one member passes a request on to another. etcd has none."""

from raftkv.client.rpcs import Rpc
from raftkv.pb.members_pb2 import RelayRequest, RelayResponse

RELAY = Rpc("/raftkvpb.Members/Relay", RelayRequest, RelayResponse, repeatable=True, leader=False)
