"""A member in repair votes with whatever is left of its log."""

import contextlib
import errno
from pathlib import Path

import pytest

from raftkv.raft import RequestVote, RequestVoteResponse
from raftkv.server.datadir.identity import Identity
from raftkv.server.repair.log_voter import LogVoter
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.wal import LoggedEntry, LoggedSnapshot, LoggedState, Wal, WalContents, WalError
from raftkv.system.disk import OsDisk
from tests.support.builders.raft_messages import vote_request


@pytest.mark.parametrize(("last_index", "granted"), [(9, False), (10, True)])
def test_it_votes_although_the_record_of_its_last_compaction_is_lost(
    tmp_path: Path, last_index: int, granted: bool
) -> None:
    identity = Identity(cluster_id=1, member_id=2, cluster_token="token").encode()
    contents = WalContents(
        identity,
        LoggedState(term=2, voted_for=0, commit=9),
        [LoggedEntry(term=2, index=10, kind=0, data=b"")],
        recovering=True,
    )
    with contextlib.closing(Wal.create(OsDisk(), str(tmp_path / "wal"), identity)) as wal:
        voter = LogVoter(wal, contents, peers=None, remember=lambda member: True, thread=None)
        answers = voter._answer(vote_request(sender=1, to=2, term=3, last_log_index=last_index, last_log_term=2))
    assert answers == [RequestVoteResponse(sender=2, to=1, term=3, granted=granted, pre_vote=False, recovering=True)]


@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"), [(5, 2, False), (8, 3, False), (9, 1, False), (9, 2, True), (12, 3, True)]
)
def test_it_requires_the_committed_entries_if_all_entries_are_lost_with_that_record(
    last_index: int, last_term: int, granted: bool
) -> None:
    """What remains is the header of the last segment, with an earlier snapshot and the commit index of its time."""
    identity = Identity(cluster_id=1, member_id=2, cluster_token="token").encode()
    contents = WalContents(
        identity,
        LoggedState(term=3, voted_for=0, commit=9),
        snapshot=LoggedSnapshot(index=5, term=2, conf_state=b""),
        recovering=True,
    )
    with contextlib.closing(Wal.create(FaultyDisk("log"), "/wal", identity, 4096)) as wal:
        voter = LogVoter(wal, contents, peers=None, remember=lambda member: True, thread=None)
        answers = voter._answer(
            vote_request(sender=1, to=2, term=4, last_log_index=last_index, last_log_term=last_term)
        )
    assert answers == [RequestVoteResponse(sender=2, to=1, term=4, granted=granted, pre_vote=False, recovering=True)]


@pytest.mark.parametrize(
    "waiting",
    [
        vote_request(sender=1, to=2, term=3, last_log_index=1, last_log_term=2),
        vote_request(sender=3, to=2, term=4, pre_vote=True),
    ],
    ids=["the same request", "a request that needs entries"],
)
def test_it_answers_nothing_after_a_vote_could_not_be_written(waiting: RequestVote) -> None:
    identity, disk = Identity(cluster_id=1, member_id=2, cluster_token="token").encode(), FaultyDisk("log")
    contents = WalContents(
        identity, LoggedState(term=2, voted_for=0, commit=0), [LoggedEntry(term=2, index=1, kind=0, data=b"")]
    )
    with contextlib.closing(Wal.create(disk, "/wal", identity, 4096)) as wal:
        voter = LogVoter(wal, contents, peers=None, remember=lambda member: True, thread=None)
        disk.fail("sync", errno.EIO)
        with pytest.raises(WalError):
            voter._answer(vote_request(sender=1, to=2, term=3, last_log_index=1, last_log_term=2))
        assert voter._answer(waiting) == []
