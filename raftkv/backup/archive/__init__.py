"""Continuous backup: an archive of base backups and log segments, for point-in-time recovery.

A *timeline* is one history of a cluster: a restore or a rollback begins a new one. A *span* is a part of a timeline
that can be restored without a gap. docs/backup.md is the operator's guide.

Reading, without a cluster:
    catalog      what can be restored, from the names alone
    targets      the timeline and the span for a revision or a time
    epochs       the entry for a time, or the reason why that is unknown
    replay       rebuilds the store at that restore point
    revisions    the revision at which a restored cluster starts
    exporting    writes it as a snapshot file
    verifying    restores everything, and compares hashes

Changing, without a cluster:
    labelling    creates an archive, or changes its recipients
    pruning      deletes old timelines

The archive:
    names        what the name of an object says
    manifests    the label of the archive, and the cluster and parent of each timeline
    blocks       what an object holds
    block_codec  checksums, compression and encryption
    limits       the largest entry, block and object
    bucket       where objects are kept: `directory` or `s3`, as `urls` chooses
    aws          the server, the CA and the credentials for `s3`
    s3_uploads   tells a slow upload from a dead one
    s3_errors    the cause and the remedy of a failed request
    errors       `ArchiveError`, `Damaged` and `ObjectMissing`
"""

from raftkv.backup.archive.block_codec import BlockDecoder, BlockEncoder, read_identities
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Span
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.exporting import Exported, export
from raftkv.backup.archive.names import RestorePoint, format_time
from raftkv.backup.archive.targets import Target
from raftkv.backup.archive.urls import open_bucket
from raftkv.backup.archive.verifying import Verified, verify

__all__ = [
    "ArchiveError",
    "BlockDecoder",
    "BlockEncoder",
    "Bucket",
    "Catalog",
    "Exported",
    "RestorePoint",
    "Span",
    "Target",
    "Verified",
    "export",
    "format_time",
    "open_bucket",
    "read_identities",
    "verify",
]
