"""Protobuf messages. `make generate` creates the `*_pb2` modules from proto/.

In reading order:

    descriptors                 raftkv's own descriptor pool; written by hand
    rpc_pb2, kv_pb2, auth_pb2   etcd's API
    v3lock_pb2, v3election_pb2  etcd's lock and election services
    backup_pb2, members_pb2     raftkv's own services for clients
    log_pb2, peer_pb2           the contents of log entries, and the messages between members
    storage_pb2, archive_pb2    the file formats of the store and of the backup archive
    health_pb2, reflection_pb2  gRPC's standard services
"""
