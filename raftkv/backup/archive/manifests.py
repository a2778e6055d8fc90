"""The objects that describe an archive: its label, and the manifest of each timeline. All functions block."""

import contextlib
from collections.abc import Iterable, Mapping

from google.protobuf.message import DecodeError, Message

from raftkv.backup.archive.block_codec import BlockDecoder, BlockEncoder, checked_blocks
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.errors import Damaged, ObjectMissing
from raftkv.backup.archive.names import LABEL, ManifestName
from raftkv.pb.archive_pb2 import ArchiveLabel, TimelineManifest

type Manifests = Mapping[str, TimelineManifest]
"""Manifests by the ID of their timeline."""
GRACE_SECONDS = 5.0
"""Time for an election or a slow upload, which is added to the longest pause of a healthy cluster."""
UNKNOWN_SILENCE_SECONDS = 60.0
"""Longest pause that is assumed without a manifest. A leader writes a lost manifest again within this time."""


def write_message(bucket: Bucket, name: str, message: Message) -> None:
    """Store a message as an unencrypted object, with the errors of `Bucket.put`."""
    bucket.put(name, BlockEncoder().encode_object(name, [message.SerializeToString(deterministic=True)]))


def read_message[M: Message](bucket: Bucket, name: str, kind: type[M]) -> M | None:
    """Return the message that `write_message` has stored; None if there is no such object.

    Raises:
        Damaged: the object is damaged.
        ArchiveError: the archive fails.
    """
    try:
        return kind.FromString(b"".join(BlockDecoder().decode(name, checked_blocks(name, bucket.get(name)))))
    except ObjectMissing:
        return None
    except DecodeError:
        raise Damaged(f"{name} was not written by raftkv: replace it with an intact copy") from None


def read_label(bucket: Bucket) -> ArchiveLabel | None:
    """Return the label, or None if the folder is not an archive. The errors are those of `read_message`."""
    return read_message(bucket, LABEL, ArchiveLabel)


def write_label(bucket: Bucket, encoder: BlockEncoder) -> None:
    """Make a folder an archive for the recipients of `encoder`, with the errors of `Bucket.put`."""
    write_message(bucket, LABEL, ArchiveLabel(recipients=encoder.recipients))


def read_manifests(bucket: Bucket, timelines: Iterable[str]) -> dict[str, TimelineManifest]:
    """Return the manifests of some timelines. Missing and damaged ones are left out: a restore does not need them.

    Raises:
        ArchiveError: the archive fails.
    """
    found = {}
    for timeline in timelines:
        with contextlib.suppress(Damaged):
            if (manifest := read_message(bucket, ManifestName(timeline).name, TimelineManifest)) is not None:
                found[timeline] = manifest
    return found


def root_of(timeline: str, manifests: Manifests) -> str:
    """Return the oldest ancestor of a timeline, which may be that timeline. Related timelines have the same one."""
    return manifests.get(timeline, TimelineManifest()).ancestry.root or timeline


def replacements_of(timeline: str, manifests: Manifests) -> list[str]:
    """Return the timelines that have replaced one through a restore or a forced start, even if it has grown since.

    A timeline that has not replaced its parent, as after a rollback, counts as replaced together with that parent.
    """
    continued: set[str] = set()
    while timeline and timeline not in continued:
        continued.add(timeline)
        manifest = manifests.get(timeline, TimelineManifest())
        if manifest.ancestry.parent not in manifest.supersedes:
            timeline = manifest.ancestry.parent
    return sorted(one for one, manifest in manifests.items() if not continued.isdisjoint(manifest.supersedes))


def stopped_after_seconds(timeline: str, manifests: Manifests) -> float:
    """Return for how long a timeline must be seen not to grow, before its cluster counts as stopped."""
    return (manifests.get(timeline, TimelineManifest()).silence_ms / 1000 or UNKNOWN_SILENCE_SECONDS) + GRACE_SECONDS


def describe_writer(manifest: TimelineManifest | None) -> str:
    """Return the cluster of a timeline in words.

    >>> describe_writer(TimelineManifest(cluster_id=0xCAFE, members=["a", "b"]))
    'cluster cafe of a, b'
    """
    if manifest is None:
        return "an unknown cluster"
    return f"cluster {manifest.cluster_id:x} of {', '.join(manifest.members)}"
