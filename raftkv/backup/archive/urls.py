"""The URLs of archives."""

import os
import re
from pathlib import PurePath

from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.directory import DirectoryBucket
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.s3 import S3Bucket
from raftkv.system import files

_FORMS = f"use {files.url_of_path(os.path.abspath('/absolute/path'))} or s3://bucket/prefix"
_S3 = re.compile(r"s3://([\w.-]+)((?:/(?!\.\.?(?:/|$))[\w.=+-]+)*)/?", re.ASCII)


def open_bucket(url: str) -> Bucket:
    """Return the bucket at `file:///path` or `s3://bucket/prefix`, without accessing it. The path is taken literally.

    >>> open_bucket("file:////mnt//backup/").url
    'file:///mnt/backup'

    Raises:
        ArchiveError: the URL or an AWS_* variable is invalid, or the extra `s3` is not installed.
    """
    if url.startswith("file://") and url.isprintable() and os.path.isabs(path := files.path_of_url(url)):
        # Members compare their URLs, so extra slashes must make no difference.
        return DirectoryBucket(str(PurePath(path) if PurePath(path).drive else PurePath("/", path.lstrip("/"))))
    if found := _S3.fullmatch(url):
        return S3Bucket(found[1], found[2].removeprefix("/"))
    # Do not quote a URL that may hold credentials. A secret may contain slashes, so it cannot be cut out reliably.
    if re.search(r"[@?#]|://.*:(?!\d{1,5}(/|$))", url):
        raise ArchiveError(
            f"the URL of an archive must not contain credentials or parameters: {_FORMS}, "
            "and set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_ENDPOINT_URL"
        )
    if url.startswith("s3://"):
        raise ArchiveError(
            f"{url!r} is not the URL of an archive: use s3://bucket/prefix with only letters, digits and ._=+- "
            "between the slashes, and name the server in AWS_ENDPOINT_URL"
        )
    raise ArchiveError(f"{url!r} is not the URL of an archive: {_FORMS}")
