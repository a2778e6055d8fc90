"""A member in repair votes with whatever is left of its log."""

import contextlib
from pathlib import Path

import pytest

from raftkv.disk import OsDisk
from raftkv.member.identity import Identity
from raftkv.member.log_voter import LogVoter
from raftkv.raft import RequestVote, RequestVoteResponse
from raftkv.wal import Wal, WalContents


@pytest.mark.parametrize(("last_index", "granted"), [(9, False), (10, True)])
def test_it_votes_although_the_record_of_its_last_compaction_is_lost(
    tmp_path: Path, last_index: int, granted: bool
) -> None:
    identity = Identity(cluster_id=1, member_id=2, cluster_token="token").encode()
    contents = WalContents(identity, (2, 0, 9), [(2, 10, 0, b"")], recovering=True)
    with contextlib.closing(Wal.create(OsDisk(), str(tmp_path / "wal"), identity)) as wal:
        voter = LogVoter(wal, contents, call=None, remember=lambda member: None, thread=None)
        answers = voter._answer(RequestVote(1, 2, 3, last_index, 2, False, False))
    assert answers == [RequestVoteResponse(2, 1, 3, granted, False, True)]
