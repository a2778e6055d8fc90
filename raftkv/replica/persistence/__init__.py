"""Keeps the replicated state on disk: flushes, compaction, snapshots and the space quota."""
