"""The etcd services. Each module decodes the requests of one service, checks them, calls the replica and encodes.

`services` has the methods of the client port with their interceptors, `peer_calls` the unary calls between members.
"""
