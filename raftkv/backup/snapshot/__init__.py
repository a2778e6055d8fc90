"""Snapshot files: reading and writing etcd's format.

`raftkv.server.datadir.restore` creates data directories from them.

The modules:
    snapshot_file  the SHA-256 at the end of a file, and shared types
    bbolt          the pages and trees of etcd's database
    etcd_file      reads etcd's buckets
    conversion     imports them into a store
    etcd_writer    writes a store as a snapshot file
"""

from raftkv.backup.snapshot.conversion import examine, range_of_file
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import OfflineError, Summary

__all__ = ["EtcdFile", "OfflineError", "Summary", "examine", "range_of_file"]
