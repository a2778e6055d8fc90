"""Files of bbolt, the embedded database that etcd uses.

A file may be damaged or malicious, so the reader checks everything before using it, and raises `DamagedFile` if
anything is malformed. Only the meta pages have a checksum. Whether keys and values are unchanged can only be verified
with a hash of the whole file.

The modules:
    pages     the binary format
    database  reads a file; not exported, because a member only writes
    writer    encodes a file
    leaves    divides its keys into pages
"""

from raftkv.backup.snapshot.bbolt.pages import DamagedFile
from raftkv.backup.snapshot.bbolt.writer import Buckets, encode, measure

__all__ = ["Buckets", "DamagedFile", "encode", "measure"]
