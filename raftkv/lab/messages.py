"""The content of a Raft message, as the page shows it."""

from raftkv.admin.console.site import Json
from raftkv.pb import log_pb2
from raftkv.raft import Entry, EntryKind, Message, messages

_FIELDS = (
    *("granted", "last_log_index", "last_log_term"),
    *("prev_log_index", "prev_log_term"),
    *("rejected", "index"),
)
"""The message fields that the page shows: those of the Raft dissertation, without raftkv's extensions."""
_SHOWN_ENTRIES = 4
_SHOWN_BYTES = 32


def describe_message(message: Message) -> Json:
    """Return the kind, the term and the main fields of a message, with a summary of its first entries."""
    found: Json = {"kind": type(message).__name__, "term": message.term}
    found |= {name: getattr(message, name) for name in _FIELDS if hasattr(message, name)}
    # In other messages, the commit index is an extension that the sender may leave at 0.
    if isinstance(message, messages.AppendEntries | messages.Heartbeat) or (
        isinstance(message, messages.AppendEntriesResponse) and message.rejected
    ):
        found["commit"] = message.commit
    if isinstance(message, messages.RequestVote | messages.RequestVoteResponse) and message.pre_vote:
        found["kind"] = found["kind"].replace("Request", "Pre")
    elif isinstance(message, messages.AppendEntries):
        found["entries"] = _shortened([_entry(one) for one in message.entries[: _SHOWN_ENTRIES + 1]])
    elif isinstance(message, messages.Propose):
        found["entries"] = _shortened([_batch(data) for data in message.data[: _SHOWN_ENTRIES + 1]])
    elif isinstance(message, messages.InstallSnapshot):
        found["index"] = message.metadata.index
    return found


def _entry(entry: Entry) -> str:
    content = "membership change" if entry.kind is EntryKind.CONF_CHANGE else _batch(entry.data)
    return f"{entry.index}: {content}"


def _batch(data: bytes) -> str:
    proposals = log_pb2.Batch.FromString(data).proposals[: _SHOWN_ENTRIES + 1]
    return "; ".join(_shortened(list(map(_proposal, proposals)))) or "empty"


def _proposal(proposal: log_pb2.Proposal) -> str:
    # Show the content of puts only, and just name other requests: an exported run must not contain password hashes.
    puts = [one.request_put for one in proposal.txn.success if one.HasField("request_put")]
    if proposal.HasField("put"):
        puts = [proposal.put]
    texts = [f"put {_text(put.key)} = {_text(put.value)}" for put in puts[: _SHOWN_ENTRIES + 1]]
    return ", ".join(_shortened(texts)) or (proposal.WhichOneof("operation") or "unknown").replace("_", " ")


def _text(data: bytes) -> str:
    return data[:_SHOWN_BYTES].decode(errors="backslashreplace") + "…" * (len(data) > _SHOWN_BYTES)


def _shortened(texts: list[str]) -> list[str]:
    return texts if len(texts) <= _SHOWN_ENTRIES else [*texts[:_SHOWN_ENTRIES], "…"]
