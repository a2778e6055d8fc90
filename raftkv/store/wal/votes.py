"""Term, vote, identity and the record of lost entries, in two files apart from the log's segments.

The end of the log may be removed as a torn write, but a member must never forget a term or vote that it has sent.
The copies are overwritten in place, which needs no free space, and one after the other, so that a crash tears at most
one. Both are durable before the log records the change, and before it is sent. Either copy alone is therefore enough.
"""

import errno
import os
import struct
from collections.abc import Sequence
from typing import NamedTuple

from raftkv.store.wal import format as fmt
from raftkv.store.wal.format import LostVote, UnsupportedLog
from raftkv.system.disk import Disk, File, with_retries

NAMES = ("vote.0", "vote.1")
FORMAT_VERSION = 1

_MAGIC = b"rkv.vote"
_PREFIX = struct.Struct("<8sII")
"""Magic, checksum of all that follows it, and version. Every version begins like this."""
_CHECKED_FROM = 12
_FIELDS = struct.Struct("<QQQII")
"""Sequence, term, vote, flags and losses, which are followed by the identity."""
_RECOVERING = 1
"""The bit of the flags field that stores `Vote.recovering`. No other flag is defined."""


class Vote(NamedTuple):
    """Contents of a vote file. `sequence` counts the changes, and so tells which of the two copies is newer."""

    sequence: int
    term: int
    voted_for: int
    identity: bytes
    losses: int = 0
    """Number of times that the end of the log was dropped although it may have been acknowledged."""
    recovering: bool = False
    """Whether the log may still lack acknowledged entries."""


class Copy(NamedTuple):
    """The result of reading one vote file. If `vote` is None, `problem` is "missing", "unreadable" or "damaged"."""

    path: str
    vote: Vote | None
    problem: str = ""


def encode(vote: Vote) -> bytes:
    """Encode a copy."""
    flags = _RECOVERING if vote.recovering else 0
    body = _FIELDS.pack(vote.sequence, vote.term, vote.voted_for, flags, vote.losses) + vote.identity
    crc = fmt.checksum(0, struct.pack("<I", FORMAT_VERSION) + body)
    return _PREFIX.pack(_MAGIC, crc, FORMAT_VERSION) + body


def decode(path: str, data: bytes) -> Vote | None:
    """Decode a copy; None if it is damaged.

    Raises:
        UnsupportedLog: it is intact, but has an unknown version or flag.
    """
    if len(data) < _PREFIX.size + _FIELDS.size:
        return None
    magic, crc, version = _PREFIX.unpack_from(data)
    if magic != _MAGIC or crc != fmt.checksum(0, data[_CHECKED_FROM:]):
        return None
    sequence, term, voted_for, flags, losses = _FIELDS.unpack_from(data, _PREFIX.size)
    if version != FORMAT_VERSION:
        raise UnsupportedLog(path, f"format version {version} (expected {FORMAT_VERSION})")
    if flags & ~_RECOVERING:
        raise UnsupportedLog(path, f"unknown flags {flags:#x}")
    return Vote(sequence, term, voted_for, data[_PREFIX.size + _FIELDS.size :], losses, bool(flags))


def read_copies(disk: Disk, directory: str) -> list[Copy]:
    """Read both copies.

    Raises:
        UnsupportedLog: another version of raftkv wrote one.
        OSError: one cannot be read, for a reason other than its absence or an I/O error.
    """
    return [_read_copy(disk, f"{directory}/{name}") for name in NAMES]


def _read_copy(disk: Disk, path: str) -> Copy:
    try:
        vote = decode(path, with_retries(disk, lambda: disk.read(path)))
    except FileNotFoundError:
        return Copy(path, None, "missing")
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return Copy(path, None, "unreadable")
    return Copy(path, vote, "damaged" if vote is None else "")


def newest(copies: Sequence[Copy], identity: bytes, logged: tuple[int, int]) -> Vote:
    """Return the newest copy, given the log's identity and the latest term and vote in it.

    Raises:
        LostVote: no copy is intact, one belongs to another member, they contradict each other, or the log is ahead.
    """
    intact = []
    for copy in copies:
        if copy.vote is None:
            continue
        # The copies keep the identity with which the log was created. The log may have extended it since.
        if not identity.startswith(copy.vote.identity):
            raise LostVote(
                f"{copy.path} belongs to another member than the log beside it",
                "If it was copied there by mistake, move it away. Otherwise remove",
            )
        intact.append(copy.vote)
    if not intact:
        raise LostVote(" and ".join(f"{copy.path} is {copy.problem}" for copy in copies))
    vote = max(intact)
    paths = " and ".join(copy.path for copy in copies)
    if any(other.sequence == vote.sequence and other != vote for other in intact):
        raise LostVote(f"{paths} contradict each other")
    term, voted_for = logged
    if term > vote.term or (term == vote.term and voted_for not in (0, vote.voted_for)):
        raise LostVote(
            f"the log has term {term} and vote {voted_for:x}, but the newest intact one of {paths} has term "
            f"{vote.term} and vote {vote.voted_for:x}"
        )
    return vote


class VoteFiles:
    """The two files that each hold a copy of a member's term and vote. All methods block, and may raise OSError.

    Invariants:
    1. After `repair` and `save`, both copies durably contain `current`.
    2. While one copy changes, the other one is durable.
    """

    def __init__(self, disk: Disk, copies: Sequence[Copy], current: Vote) -> None:
        self._disk = disk
        self._found = copies
        self._files: dict[str, File] = {}
        """The open files by path. They stay open, so that a vote needs no free file descriptor."""
        self.current = current

    def repairs(self) -> list[str]:
        """Describe each copy that did not contain the current vote when it was read."""
        return [
            f"{copy.path} is {copy.problem or 'out of date'}: rewriting it from the other copy"
            for copy in self._found
            if copy.vote != self.current
        ]

    def repair(self) -> None:
        """Open both copies, and make the current vote durable in them."""
        for copy in self._found:
            if copy.vote is not None:
                # Sync any write that a killed process left in the page cache. If it were still pending during our write
                # to the other copy, a power failure could tear both.
                self._files[copy.path] = self._disk.open(copy.path)
                self._files[copy.path].sync()
        # Rewrite intact copies too, because after a failed fsync a copy may exist only in the page cache. Start with
        # the copy that may not be durable: one that is not intact, otherwise the newer one, otherwise the second.
        first, second = self._found
        data = encode(self.current)
        for copy in sorted((second, first), key=lambda copy: (copy.vote is not None, copy.vote != self.current)):
            if copy.vote is None:
                self._files[copy.path] = self._disk.create(copy.path, len(data))
            file = self._files[copy.path]
            file.write(0, data)
            file.sync()
            self._disk.sync_directory(os.path.dirname(copy.path))

    def save(self, term: int, voted_for: int) -> None:
        """Make a term and vote durable in both copies, unless they are the current ones."""
        current = self.current
        if (term, voted_for) != (current.term, current.voted_for):
            self._change(current._replace(term=term, voted_for=voted_for))

    def begin_recovery(self) -> None:
        """Record durably that the log is about to lose its end."""
        self._change(self.current._replace(losses=self.current.losses + 1, recovering=True))

    def end_recovery(self) -> None:
        """Clear the `recovering` flag durably, if it is set: the log again holds all acknowledged entries."""
        if self.current.recovering:
            self._change(self.current._replace(recovering=False))

    def _change(self, vote: Vote) -> None:
        vote = vote._replace(sequence=vote.sequence + 1)
        for copy in self._found:
            file = self._files[copy.path]
            file.write(0, encode(vote))
            file.sync()
        self.current = vote

    def close(self) -> None:
        """Close the files."""
        while self._files:
            self._files.popitem()[1].close()


def check_unused(disk: Disk, directory: str) -> list[Copy]:
    """Return the copies in a directory without a log. The errors are those of `create`."""
    copies = read_copies(disk, directory)
    for copy in copies:
        if copy.vote is not None and copy.vote.sequence:
            raise LostVote(f"{copy.path} has term {copy.vote.term}, but the log beside it is missing")
    return copies


def create(disk: Disk, directory: str, identity: bytes) -> VoteFiles:
    """Durably create the copies for a new log. Those of an interrupted first start are replaced.

    Raises:
        LostVote: a copy contains a term, so the directory had a log before.
        UnsupportedLog: another version of raftkv wrote a copy.
        OSError: the disk is full or read-only.
    """
    copies = check_unused(disk, directory)
    files = VoteFiles(
        disk, [Copy(copy.path, None) for copy in copies], Vote(sequence=0, term=0, voted_for=0, identity=identity)
    )
    files.repair()
    return files
