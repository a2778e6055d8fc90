"""Converts results of the client back to etcd's messages, whose fields the output formats print."""

from raftctl.golang import raw
from raftkv.client import Event, Header, Item, WatchCompacted
from raftkv.pb import kv_pb2, rpc_pb2


def key_value(item: Item[bytes]) -> kv_pb2.KeyValue:
    """Return the message of a key."""
    return kv_pb2.KeyValue(
        key=raw(item.key),
        value=item.value,
        create_revision=item.create_revision,
        mod_revision=item.revision,
        version=item.version,
        lease=item.lease,
    )


def compacted_response(error: WatchCompacted) -> rpc_pb2.WatchResponse:
    """Return the message with which the server canceled a watch of compacted history."""
    return rpc_pb2.WatchResponse(header=_header(error.header), canceled=True, compact_revision=error.compact_revision)


def _header(header: Header) -> rpc_pb2.ResponseHeader:
    return rpc_pb2.ResponseHeader(
        cluster_id=header.cluster_id, member_id=header.member_id, revision=header.revision, raft_term=header.raft_term
    )


def event_message(event: Event[bytes]) -> kv_pb2.Event:
    """Return the message of a put or a deletion."""
    previous = None if event.previous is None else key_value(event.previous)
    if event.item is not None:
        return kv_pb2.Event(kv=key_value(event.item), prev_kv=previous)
    deleted = kv_pb2.KeyValue(key=raw(event.key), mod_revision=event.revision)
    return kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=deleted, prev_kv=previous)
