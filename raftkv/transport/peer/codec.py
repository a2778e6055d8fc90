"""Conversion of Raft messages to and from protobuf. The Raft core does not depend on the wire format."""

import logging
import re
from dataclasses import asdict, fields
from typing import Final, get_args

from raftkv.pb import log_pb2, peer_pb2
from raftkv.raft import AppendEntries, ConfState, Entry, EntryKind, InstallSnapshot, Message, Propose, SnapshotMetadata

logger = logging.getLogger(__name__)

_KINDS: Final = {re.sub("(?<=[a-z])(?=[A-Z])", "_", kind.__name__).lower(): kind for kind in get_args(Message)}
"""Each kind of message by its field in `peer_pb2.Message`, for example `request_vote`."""
_FIELDS: Final = {kind: (name, [field.name for field in fields(kind)[3:]]) for name, kind in _KINDS.items()}
"""For each class of message: its field in `peer_pb2.Message`, and the names of its own fields, which are the same in
the dataclass and in protobuf. Sender, to and term are omitted, because all classes have them."""


def encode_framed(message: Message) -> bytes:
    """Encode one element of a `MessageBatch`. A batch is the concatenation of its elements."""
    batch = peer_pb2.MessageBatch()
    _fill(batch.messages.add(), message)
    return batch.SerializeToString()


def decode_batch(batch: bytes) -> list[Message]:
    """Decode the messages of a batch in order, and skip kinds that this version does not know.

    Raises:
        DecodeError: the bytes are not a batch.
    """
    messages = []
    for wire in peer_pb2.MessageBatch.FromString(batch).messages[:]:
        try:
            messages.append(decode(wire))
        except ValueError as error:
            logger.warning("dropped a message from member %x: %s", wire.sender, error)
    return messages


def encode(message: Message) -> peer_pb2.Message:
    """Convert a message to its wire format."""
    wire = peer_pb2.Message()
    _fill(wire, message)
    return wire


def _fill(wire: peer_pb2.Message, message: Message) -> None:
    wire.sender, wire.to, wire.term = message.sender, message.to, message.term
    if isinstance(message, AppendEntries):
        append = wire.append_entries
        append.prev_log_index = message.prev_log_index
        append.prev_log_term = message.prev_log_term
        append.commit = message.commit
        append.silent = message.silent
        for entry in message.entries:
            append.entries.add(term=entry.term, index=entry.index, kind=entry.kind, data=entry.data)
        return
    kind, names = _FIELDS[type(message)]
    body = getattr(wire, kind)
    body.SetInParent()
    if isinstance(message, Propose):
        body.data.extend(message.data)
    elif isinstance(message, InstallSnapshot):
        body.metadata.CopyFrom(log_pb2.SnapshotMetadata(**asdict(message.metadata)))
    else:
        for name in names:
            setattr(body, name, getattr(message, name))


def decode(wire: peer_pb2.Message) -> Message:
    """Convert a message from its wire format.

    Raises:
        ValueError: this version does not know the kind of the message.
    """
    sender, to, term, kind = wire.sender, wire.to, wire.term, wire.WhichOneof("kind")
    if kind == "append_entries":
        append = wire.append_entries
        entries = [Entry(e.term, e.index, EntryKind(e.kind), e.data) for e in append.entries[:]]
        return AppendEntries(
            sender, to, term, append.prev_log_index, append.prev_log_term, entries, append.commit, append.silent
        )
    if kind == "propose":
        return Propose(sender, to, term, tuple(wire.propose.data))
    if kind == "install_snapshot":
        return InstallSnapshot(sender, to, term, _decode_metadata(wire.install_snapshot.metadata))
    if kind is None:
        raise ValueError("its kind is unknown")
    made, body = _KINDS[kind], getattr(wire, kind)
    _, names = _FIELDS[made]
    message: Message = made(sender, to, term, *[getattr(body, name) for name in names])
    return message


def _decode_metadata(wire: log_pb2.SnapshotMetadata) -> SnapshotMetadata:
    conf = wire.conf_state
    conf_state = ConfState(voters=tuple(conf.voters), learners=tuple(conf.learners))
    return SnapshotMetadata(index=wire.index, term=wire.term, conf_state=conf_state)
