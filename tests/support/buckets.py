"""What every `Bucket` must do, and a clean environment for those on S3."""

import os

import pytest

from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.errors import Damaged, ObjectMissing
from raftkv.backup.archive.limits import MAX_MANIFEST_BYTES
from raftkv.backup.archive.names import LABEL


def clear_aws_settings(patch: pytest.MonkeyPatch) -> None:
    """Unset the variables of AWS and of proxies, and keep botocore away from this machine's metadata service."""
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        patch.delenv(name)
    patch.setenv("AWS_EC2_METADATA_DISABLED", "true")


def check_bucket(bucket: Bucket) -> None:
    """Use every method of an empty bucket, and leave it empty."""
    assert bucket.list() == {}
    bucket.put(LABEL, bytes(MAX_MANIFEST_BYTES))
    assert len(bucket.get(LABEL)) == MAX_MANIFEST_BYTES
    bucket.put(LABEL, bytes(MAX_MANIFEST_BYTES + 1))
    with pytest.raises(Damaged, match=f"the limit is {MAX_MANIFEST_BYTES}"):
        bucket.get(LABEL)
    bucket.put("u", b"")
    assert bucket.get("u") == b""
    large = bytes(range(256)) * (24 << 10)
    for name, data in (("t-b", b"old"), ("t-c", large), ("t-a", b"1"), ("t-b", b"22")):
        bucket.put(name, data)
    assert [list(bucket.list(prefix)) for prefix in ("s", "t-b", "u")] == [[], ["t-b"], ["u"]]
    assert list(bucket.list(after="t-b")) == ["t-c", "u"]
    assert list(bucket.list("t-").items()) == [("t-a", 1), ("t-b", 2), ("t-c", len(large))]
    assert [list(bucket.list("t-", after)) for after in ("a", "t-a", "t-bb", "t-c")] == [
        ["t-a", "t-b", "t-c"],
        ["t-b", "t-c"],
        ["t-c"],
        [],
    ]
    assert (bucket.get("t-b"), bucket.get("t-c")) == (b"22", large)
    bucket.delete([])
    bucket.delete(["t-a", "absent", "t-b", "u", LABEL])
    with pytest.raises(ObjectMissing, match="t-a is missing"):
        bucket.get("t-a")
    assert list(bucket.list()) == ["t-c"]
    bucket.delete(["t-c"])
    assert bucket.list() == {}
