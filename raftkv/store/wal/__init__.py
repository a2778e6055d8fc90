"""The write-ahead log: segments, group commit, repair of torn writes and two copies of the vote.

See docs/reference/formats.md.
"""

from raftkv.store.wal.format import CorruptLog, LostVote, RefusedLog, UnsupportedLog, WalError
from raftkv.store.wal.log import Log, RecordGroup, Wal, WalContents

__all__ = [
    "CorruptLog",
    "Log",
    "LostVote",
    "RecordGroup",
    "RefusedLog",
    "UnsupportedLog",
    "Wal",
    "WalContents",
    "WalError",
]
