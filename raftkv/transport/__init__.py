"""The network protocols of a member, in three layers.

In reading order:

    http  an HTTP/2 and HTTP/1.1 server, with TLS
    grpc  gRPC on that server
    peer  Raft messages, snapshots and unary calls between members, over gRPC
"""
