"""What every `Bucket` must do."""

import pytest

from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.errors import ObjectMissing


def check_bucket(bucket: Bucket) -> None:
    """Use every method of an empty bucket, and leave it empty."""
    assert bucket.list() == {}
    large = bytes(range(256)) * (24 << 10)
    for name, data in (("t-b", b"old"), ("t-c", large), ("t-a", b"1"), ("t-b", b"22")):
        bucket.put(name, data)
    assert list(bucket.list().items()) == [("t-a", 1), ("t-b", 2), ("t-c", len(large))]
    assert [list(bucket.list(after)) for after in ("t-", "t-a", "t-bb", "t-c")] == [
        ["t-a", "t-b", "t-c"],
        ["t-b", "t-c"],
        ["t-c"],
        [],
    ]
    assert (bucket.get("t-b"), bucket.get("t-c")) == (b"22", large)
    bucket.delete([])
    bucket.delete(["t-a", "absent", "t-b"])
    with pytest.raises(ObjectMissing, match="t-a is missing"):
        bucket.get("t-a")
    assert list(bucket.list()) == ["t-c"]
    bucket.delete(["t-c"])
    assert bucket.list() == {}
