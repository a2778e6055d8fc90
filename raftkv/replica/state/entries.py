"""The data of a log entry: a batch of proposals, each of which wraps one request.

A proposal (`raftkvpb.Proposal`) holds the client's own request bytes, so nothing is encoded twice. It also carries an
ID, by which the member that made it finds the waiting call when the entry is applied.
"""

import struct
from typing import Any, Final

from raftkv.load.allocations import ResponseAllocation
from raftkv.pb import log_pb2
from raftkv.protocol.phases import Phases
from raftkv.protocol.wire import field_tag, varint
from raftkv.replica.runtime.failures import UnknownEntry
from raftkv.store.auth import Caller
from raftkv.store.mvcc.validate import CompareAndPut, as_compare_and_put

_TAGS: Final = {name: field_tag(log_pb2.Proposal, name) for name in log_pb2.Proposal.DESCRIPTOR.fields_by_name}
"""Encoded tag of each field of `raftkvpb.Proposal`, by name."""
_ID: Final = struct.Struct("<BQ")
_ID_TAG: Final = _TAGS["id"][0]
_PROPOSAL_TAG: Final = field_tag(log_pb2.Batch, "proposals")


def encode_proposal(proposal_id: int, operation: str, request: bytes, caller: Caller | None = None) -> bytes:
    """Frame a client's request as one element of `raftkvpb.Batch.proposals`.

    Args:
        proposal_id: the 64-bit ID by which the proposing member finds the waiting call.
        operation: the name of a field of `raftkvpb.Proposal`.
        request: the encoded message for that field.
        caller: the authenticated user, if any.
    """
    head = _ID.pack(_ID_TAG, proposal_id) + _TAGS[operation] + varint(len(request))
    if caller is not None:
        who = log_pb2.Caller(
            user=caller.user, revision=caller.revision, member=caller.member, needs_auth=caller.needs_auth
        ).SerializeToString()
        # The request comes last, because it is appended unchanged.
        head = _TAGS["caller"] + varint(len(who)) + who + head
    return b"".join((_PROPOSAL_TAG, varint(len(head) + len(request)), head, request))


class Proposal:
    """A decoded operation of a log entry."""

    __slots__ = ("allocation", "compare_and_put", "framed", "id", "message", "operation", "phases", "request")

    def __init__(self, id: int, operation: str, message: log_pb2.Proposal, framed: bytes = b"") -> None:
        """Extract the request from a decoded proposal.

        Args:
            operation: the name of the field of `message` that holds the request.
            framed: the result of `encode_proposal`, if this member made the proposal.
        """
        self.id = id
        self.operation = operation
        """Name of the field of `message` that holds the request."""
        self.message = message
        self.request: Any = getattr(message, operation)
        """The message in that field, whose type depends on the operation."""
        simple = as_compare_and_put(self.request) if operation == "txn" else None
        self.compare_and_put: CompareAndPut | None = simple if simple is not None and simple.is_plain() else None
        """The parts of the request if it is a transaction like those of Kubernetes, which have a faster path."""
        self.framed = framed
        """The encoded proposal, if this member made it."""
        self.allocation: ResponseAllocation | None = None
        """The memory of the response, if a client of this member waits for it. Applying does not look at it."""
        self.phases: Phases | None = None
        """The progress of that client's call."""


def decode_proposals(data: bytes) -> list[Proposal]:
    """Return the proposals of a log entry.

    Raises:
        UnknownEntry: this version does not know one of the proposals.
    """
    proposals = []
    # Copy the repeated field first: iterating over it ends with an IndexError, which costs more than the copy.
    for message in log_pb2.Batch.FromString(data).proposals[:]:
        operation = message.WhichOneof("operation")
        if operation is None:
            raise UnknownEntry("an operation")
        proposals.append(Proposal(message.id, operation, message))
    return proposals
