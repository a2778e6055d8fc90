"""Writing the label of an archive at an operator's request. All functions block.

Members upload only for the recipients in the label, so a wrong label would let one write plain text into an encrypted
archive. If the label is lost, the other objects still show how they are encrypted.
"""

import contextlib

from raftkv.backup.archive.block_codec import BlockEncoder, is_encrypted
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Timeline
from raftkv.backup.archive.errors import ArchiveError, Damaged, ObjectMissing
from raftkv.backup.archive.manifests import read_label, write_label

_UNKNOWN_RECIPIENTS = -1
"""Stands for the fingerprint of an encrypted timeline without a base backup."""


def describe_encryption(recipients: list[str]) -> str:
    """Return how an archive with these recipients is encrypted, in words."""
    return f"encrypted for {','.join(recipients)}" if recipients else "not encrypted"


def label_archive(bucket: Bucket, encoder: BlockEncoder, *, force: bool = False) -> bool:
    """Make a folder an archive for the recipients of `encoder`. Return False if it already is one.

    Raises:
        ArchiveError: the archive fails, or it has other recipients and `force` is not set.
    """
    label = None
    with contextlib.suppress(Damaged):
        label = read_label(bucket)
    if label is not None and list(label.recipients) == encoder.recipients:
        return False
    if not force:
        current = _other_encryption(bucket, encoder) if label is None else describe_encryption([*label.recipients])
        if current is not None:
            raise ArchiveError(
                f"{bucket.url} is {current}: make --recipient equal to the cluster's --backup-recipient, or add "
                f"--force so that new objects are {describe_encryption(encoder.recipients)}"
            )
    write_label(bucket, encoder)
    return True


def _other_encryption(bucket: Bucket, encoder: BlockEncoder) -> str | None:
    """Return how the objects are encrypted, in words, if that contradicts `encoder`."""
    found = {_fingerprint(bucket, one) for one in Catalog.read(bucket).timelines.values()} - {None}
    if not encoder.recipients:
        return "encrypted" if any(found) else None
    # Earlier timelines may have had other keys, so one match suffices.
    if not found or found & {encoder.fingerprint, _UNKNOWN_RECIPIENTS}:
        return None
    return "encrypted for other recipients" if any(found) else "not encrypted"


def _fingerprint(bucket: Bucket, timeline: Timeline) -> int | None:
    """Return the fingerprint of a timeline's latest recipients; None if no object shows it."""
    if bases := [*timeline.base_backups, *timeline.partial]:
        return max(bases, key=lambda base: (base.point.index, base.elapsed_ms)).fingerprint
    for segment in reversed(timeline.changes):
        with contextlib.suppress(Damaged, ObjectMissing):
            return _UNKNOWN_RECIPIENTS if is_encrypted(segment.name, bucket.get(segment.name)) else 0
    return None
