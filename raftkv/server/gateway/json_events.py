"""A fast JSON encoder for watch responses.

The general encoder takes longer for an event than the store takes for the write, so watchers would fall behind.
"""

from binascii import b2a_base64

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.gateway.json_messages import encode


def encode_watch_response(response: rpc_pb2.WatchResponse) -> bytes:
    """Return the same as `encode`. The events are removed from the response."""
    events = b",".join(map(_event, response.events))
    response.ClearField("events")
    rest = encode(response)
    if not events:
        return rest
    return b'%b%b"events":[%b]}' % (rest[:-1], b"" if rest == b"{}" else b",", events)


def _event(event: kv_pb2.Event) -> bytes:
    fields = [b'"type":"DELETE"'] if event.type == kv_pb2.Event.DELETE else []
    if event.HasField("kv"):
        fields.append(b'"kv":' + _key_value(event.kv))
    if event.HasField("prev_kv"):
        fields.append(b'"prev_kv":' + _key_value(event.prev_kv))
    return b"{%b}" % b",".join(fields)


def _key_value(kv: kv_pb2.KeyValue) -> bytes:
    """Encode a KeyValue. All its fields are bytes or 64-bit integers, which need no escaping."""
    fields = [
        b'"%b":"%b"'
        % (field.name.encode(), b2a_base64(value, newline=False) if type(value) is bytes else b"%d" % value)
        for field, value in kv.ListFields()
    ]
    return b"{%b}" % b",".join(fields)
