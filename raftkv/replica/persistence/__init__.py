"""Keeps the replicated state on disk: flushes, compaction, snapshots and the space quota.

The store's files:
    flush               writes the applied state to disk
    compaction          removes compacted history, and schedules automatic compactions
    reclaimer           rewrites files to free the space of that history
    maintenance         hashes, backups and defragmentation

Followers that are behind:
    catch_up            keeps the compacted log on disk for them, and reads it
    snapshot_transfer   sends the store to a follower, and receives it
    snapshot_files      reads and writes the files of such a transfer

Disk space:
    disk_space          the account of the disk: what is free, reserved, lent, and held by readers
    quota               limits the store and its index, and raises the NOSPACE alarm
"""
