"""Snapshot files: reading and writing etcd's format.

`raftkv.server.datadir.restore` creates data directories from them.
"""

from raftkv.backup.snapshot.conversion import examine, range_of_file
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import OfflineError, Summary

__all__ = ["EtcdFile", "OfflineError", "Summary", "examine", "range_of_file"]
