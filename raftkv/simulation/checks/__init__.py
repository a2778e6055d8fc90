"""The checks that drive a whole cluster, or judge it after the faults.

replay        the expected state, which follows from the committed log; `stored` looks for it on the disks
liveness      the rule that says when a cluster must recover by itself
archive       the continuous backup: its recovery, its `archive_restores` and its `archive_reports`
stalls        availability while disks stall
failover      availability when the leader dies
space         availability while one disk is too small
greedy        availability while clients fill the memory
slow_readers  large responses and congested streams
ledger        the sum of the counted memory, and its release
"""
