"""The account of the entries that are applied before they are durable."""

from unittest.mock import patch

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.raft.log import ENTRY_OVERHEAD_BYTES, RaftLog

LIMIT = 100
"""Number of empty entries that may be applied early."""


def stalled() -> RaftLog:
    """Return a log that has reached its limit, with a separate write in progress for each entry."""
    log = RaftLog(
        [], snapshot_index=1, snapshot_term=1, commit=1, applied=1, max_early_bytes=LIMIT * ENTRY_OVERHEAD_BYTES
    )
    for _ in range(3 * LIMIT):
        log.append([Entry(1, log.last_index + 1, EntryKind.NORMAL, b"")])
        log.take_to_persist()
    log.commit_to(log.last_index)
    assert len(log.take_to_apply(1)) == LIMIT
    return log


@pytest.mark.parametrize("writes", [1, LIMIT, LIMIT + 1])
def test_each_durable_entry_makes_room_for_another(writes: int) -> None:
    log = stalled()
    for _ in range(writes):
        log.persisted()
    assert len(log.take_to_apply(1)) == writes


@pytest.mark.plain_python("replaces a function")
def test_the_end_of_a_stall_visits_each_entry_once() -> None:
    log = stalled()
    with patch("raftkv.raft.log._size", return_value=ENTRY_OVERHEAD_BYTES) as size:
        for _ in range(LIMIT):
            log.persisted()
    assert size.call_count == LIMIT
