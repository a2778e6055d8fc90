"""The result of a salvage: what is in the file, and what is not."""

from dataclasses import dataclass, field
from typing import NamedTuple


class Version(NamedTuple):
    """A key as one revision wrote it."""

    key: bytes
    revision: int


class Undecided(NamedTuple):
    """An operation in the log that may or may not have taken effect."""

    entry: int
    """Index of its log entry."""
    operation: str
    """Name of its field in `raftkvpb.Proposal`, such as `txn`."""
    reason: str
    keys: list[bytes]
    """The keys that it may have written or deleted."""


@dataclass(slots=True)
class SalvageReport:
    """What a salvage has saved, and what it has left out. It contains keys, but no values."""

    keys: int = 0
    """Number of keys in the file."""
    revision: int = 0
    """Revision of the file. It is at least as high as any revision that the readable entries produced."""
    compacted_revision: int = -1
    """Oldest revision that can be read in the file; -1: all can."""
    entry: int = 0
    """Index of the last log entry that was considered."""
    term: int = 0
    """Term of that entry. Of two logs, the one with the later term is newer, even if it is shorter."""
    missing_keys: dict[bytes, str] = field(default_factory=dict)
    """The keys that may exist but are not in the file, each with the reason."""
    missing_versions: list[Version] = field(default_factory=list)
    """Old versions whose values are damaged. A later write had already replaced each of them."""
    undecided: list[Undecided] = field(default_factory=list)
    lost: list[str] = field(default_factory=list)
    """Descriptions of lost data whose keys are unknown."""
    recovered: list[Version] = field(default_factory=list)
    """Damaged values of which the log had an intact copy."""
    notes: list[str] = field(default_factory=list)
    """Other messages for the operator."""

    @property
    def complete(self) -> bool:
        """Whether the file has everything that the source had."""
        return not (self.missing_keys or self.missing_versions or self.undecided or self.lost)
