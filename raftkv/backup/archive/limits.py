"""The size limits of an archive, which keep a damaged or foreign object from exhausting a reader's memory.

Writers respect them, so anything larger is damage. A log segment has no limit on the sum of its decompressed blocks:
it is read one block at a time, and the leader merges segments without a key, so it cannot know that sum.
"""

from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.names import LABEL, ManifestName, parse

MAX_ENTRY_BYTES = 250 << 20
"""Maximum size of the changes of one entry. The leader archives a larger entry by taking a base backup after it."""
MAX_BLOCK_BYTES = 256 << 20
"""Maximum size of a decompressed block. It has room for an ordinary block that ends with the largest entry."""
MAX_OBJECT_BYTES = 384 << 20
"""Maximum stored size of an object. It has room for the largest block and a full backlog, even if neither shrinks."""
MAX_MANIFEST_BYTES = 1 << 20
"""Maximum size of a label or a manifest, both stored and decompressed. Every member reads such objects."""


def is_manifest(name: str) -> bool:
    """Return whether an object is the label, or the manifest of a timeline."""
    return name == LABEL or isinstance(parse(name, 0), ManifestName)


def max_stored_bytes(name: str) -> int:
    """Return the maximum size of the object `name`."""
    return MAX_MANIFEST_BYTES if is_manifest(name) else MAX_OBJECT_BYTES


def max_decompressed_bytes(name: str) -> int:
    """Return the maximum size of a decompressed block of the object `name`."""
    return MAX_MANIFEST_BYTES if is_manifest(name) else MAX_BLOCK_BYTES


def check_stored_size(name: str, size_bytes: int) -> None:
    """Check the size of an object before it is loaded.

    Raises:
        Damaged: raftkv writes no such object.
    """
    if size_bytes > (limit := max_stored_bytes(name)):
        raise Damaged(
            f"{name} is damaged (it has {size_bytes} bytes, and the limit is {limit}): replace it with an intact copy"
        )
