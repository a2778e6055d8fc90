"""Every kind of message can be encoded and decoded, and the encoding is that of peer.proto."""

import pytest
from google.protobuf.message import DecodeError
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb import peer_pb2
from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    ConfState,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    SnapshotMetadata,
    TimeoutNow,
)
from raftkv.transport.peer import codec

u64 = st.integers(0, 2**64 - 1)
ids = st.tuples(u64, u64, u64)
nodes = st.lists(u64, max_size=3).map(tuple)
entries = st.lists(st.builds(Entry, u64, u64, st.sampled_from(EntryKind), st.binary(max_size=300)), max_size=4)
conf_states = st.builds(ConfState, voters=nodes, learners=nodes)
messages: st.SearchStrategy[Message] = st.one_of(
    st.builds(RequestVote, u64, u64, u64, u64, u64, st.booleans(), st.booleans()),
    st.builds(RequestVoteResponse, u64, u64, u64, st.booleans(), st.booleans()),
    st.builds(AppendEntries, u64, u64, u64, u64, u64, entries, u64),
    st.builds(AppendEntriesResponse, u64, u64, u64, st.booleans(), u64, u64, u64),
    st.builds(Heartbeat, u64, u64, u64, u64, st.binary(max_size=20), u64, st.booleans(), u64),
    st.builds(HeartbeatResponse, u64, u64, u64, st.binary(max_size=20), u64, st.booleans()),
    st.builds(InstallSnapshot, u64, u64, u64, st.builds(SnapshotMetadata, index=u64, term=u64, conf_state=conf_states)),
    st.builds(TimeoutNow, u64, u64, u64),
    st.builds(Propose, u64, u64, u64, st.lists(st.binary(max_size=20), max_size=3).map(tuple)),
    st.builds(ReadIndex, u64, u64, u64, st.binary(max_size=20)),
    st.builds(ReadIndexResponse, u64, u64, u64, st.binary(max_size=20), u64),
)


@pytest.mark.slow
@given(st.lists(messages, max_size=5))
def test_a_batch_can_be_encoded_and_decoded(sent: list[Message]) -> None:
    batch = b"".join(codec.encode_framed(message) for message in sent)
    assert list(codec.decode_batch(batch)) == sent


@given(messages)
def test_hand_written_framing_matches_protobuf(message: Message) -> None:
    batch = peer_pb2.MessageBatch(messages=[codec.encode(message)])
    assert codec.encode_framed(message) == batch.SerializeToString()


def test_every_kind_of_message_is_tested() -> None:
    kinds = {kind.name for kind in peer_pb2.Message.DESCRIPTOR.oneofs_by_name["kind"].fields}
    assert len(kinds) == len(Message.__args__)
    assert kinds == {codec.encode(message).WhichOneof("kind") for message in _one_of_each()}


def test_unknown_kinds_of_messages_are_skipped() -> None:
    known = TimeoutNow(sender=1, to=2, term=3)
    unknown = peer_pb2.MessageBatch(messages=[peer_pb2.Message(sender=1, to=2, term=3)]).SerializeToString()
    batch = codec.encode_framed(known) + unknown + codec.encode_framed(known)
    assert list(codec.decode_batch(batch)) == [known, known]


def test_invalid_batches_are_refused() -> None:
    with pytest.raises(DecodeError):
        list(codec.decode_batch(b"\x0a\xff"))


def _one_of_each() -> list[Message]:
    conf_state = ConfState(voters=(1,))
    return [
        RequestVote(
            sender=1,
            to=2,
            term=3,
            last_log_index=4,
            last_log_term=5,
            pre_vote=False,
            transfer=False,
            commit=2,
            commit_term=1,
        ),
        RequestVoteResponse(sender=1, to=2, term=3, granted=False, pre_vote=False),
        AppendEntries(sender=1, to=2, term=3, prev_log_index=0, prev_log_term=0, entries=[], commit=0),
        AppendEntries(sender=1, to=2, term=3, prev_log_index=7, prev_log_term=2, entries=[], commit=7, silent=True),
        AppendEntriesResponse(sender=1, to=2, term=3, rejected=False, index=0, hint_index=0, hint_term=0),
        Heartbeat(sender=1, to=2, term=3, commit=0, context=b""),
        HeartbeatResponse(sender=1, to=2, term=3, context=b""),
        InstallSnapshot(sender=1, to=2, term=3, metadata=SnapshotMetadata(index=1, term=1, conf_state=conf_state)),
        TimeoutNow(sender=1, to=2, term=3),
        Propose(sender=1, to=2, term=3, data=()),
        ReadIndex(sender=1, to=2, term=3, context=b""),
        ReadIndexResponse(sender=1, to=2, term=3, context=b"", index=0),
    ]
