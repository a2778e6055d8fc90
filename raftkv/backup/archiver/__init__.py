"""The archiver, which writes, maintains and checks the archive of a continuous backup (docs/design.md#the-archive).

It sees its member only through `raftkv.replica.archive_source`, and none of its errors stops that member.

On every member:
    archiver      keeps applied changes, and uploads them while this member leads
    backlog       those changes, within a limit
    access        proves that this member can use the cluster's archive, with the right recipients
    clock         the times of entries, and whether they can be trusted
    status        what is reported: problems, results of checks and counters
    options       limits, threads and clocks; `context` hands them to all parts

On the leader:
    maintenance   one round a minute: lists the archive, deletes and merges, and calls those below
    timelines     writes the manifest, and reports other writers
    base_backups  uploads a copy of the store
    scrubber      reads objects back, and checks their checksums
    losses        notices objects that vanish before they expire
    verifier      has the archive replayed and compared with the cluster's hashes
                  (a real member runs `verifier_main` for that, in a `verifier_process`)
    retention     the policy: what is due, what expires, and what is merged
"""

from raftkv.backup.archiver.archiver import Archiver
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.options import ArchiveEnvironment, ArchiveOptions
from raftkv.backup.archiver.status import ArchiveStatus, Problem

__all__ = ["ArchiveContext", "ArchiveEnvironment", "ArchiveOptions", "ArchiveStatus", "Archiver", "Problem"]
