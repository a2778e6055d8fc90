"""The write-ahead log: segments, group commit, repair of torn writes and two copies of the vote.

See docs/formats.md.

Modules, in reading order:
- `format`: records, markers and segment headers.
- `log`: `Wal`, which writes groups of records and recovers after a crash.
- `votes`: the two files with the term and vote.
- `extent`: the file that records how far the log reaches.
- `reader`: buffered reads of a segment.
- `retired`: released segments, which are kept for absent members.
- `cursor`: reads compacted entries for such members.
- `dump`: the output of `raftkv wal dump`.
"""

from raftkv.store.wal.cursor import Cursor, EntriesUnavailable
from raftkv.store.wal.format import (
    CorruptLog,
    LoggedEntry,
    LoggedSnapshot,
    LoggedState,
    LostVote,
    RefusedLog,
    UnsupportedLog,
    WalError,
)
from raftkv.store.wal.log import Log, RecordGroup, Wal, WalContents

__all__ = [
    "CorruptLog",
    "Cursor",
    "EntriesUnavailable",
    "Log",
    "LoggedEntry",
    "LoggedSnapshot",
    "LoggedState",
    "LostVote",
    "RecordGroup",
    "RefusedLog",
    "UnsupportedLog",
    "Wal",
    "WalContents",
    "WalError",
]
