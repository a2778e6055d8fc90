"""Snapshot files: reading and writing etcd's format.

`raftkv.member.restore` creates data directories from them.
"""

from raftkv.backup.conversion import examine, range_of_file
from raftkv.backup.etcd_file import EtcdFile
from raftkv.backup.snapshot_file import OfflineError, Summary

__all__ = ["EtcdFile", "OfflineError", "Summary", "examine", "range_of_file"]
