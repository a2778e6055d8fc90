"""Raft messages with defaults, so that a test names only the fields that matter to it."""

from raftkv.raft import AppendEntriesResponse, RequestVote


def vote_request(
    *,
    sender: int,
    to: int = 1,
    term: int,
    last_log_index: int = 0,
    last_log_term: int = 0,
    pre_vote: bool = False,
    transfer: bool = False,
) -> RequestVote:
    """Return the request of a candidate, by default one with an empty log."""
    return RequestVote(sender, to, term, last_log_index, last_log_term, pre_vote, transfer)


def accepted(*, sender: int, to: int = 1, term: int, index: int, losses: int = 0) -> AppendEntriesResponse:
    """Return the response of a follower whose log matches the leader's up to `index`."""
    return AppendEntriesResponse(
        sender, to, term, rejected=False, index=index, hint_index=0, hint_term=0, losses=losses
    )
