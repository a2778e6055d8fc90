"""Keeps the replicated state on disk: flushes, compaction, snapshots and the space quota.

The store's files:
    flush               writes the applied state to disk
    compaction          removes compacted history, and schedules automatic compactions
    reclaimer           rewrites files to free the space of that history
    maintenance         hashes, backups and defragmentation

Snapshots:
    snapshot_transfer   sends the store to a follower, and receives it
    snapshot_files      reads and writes the files of such a transfer

Disk space:
    quota               raises the NOSPACE alarm
    alarm_owners        decides which members may hold that alarm
    space_check         checks that a store from another member fits on the disk
    low_space           handles and reports a lack of space, apart from the alarm
"""
