"""Deterministic simulation of a whole cluster: the production code, with virtual time, network, disks and clocks.

    scheduler   the heap of events, and an event loop for each process
    disk        a disk that loses unsynced data in a power failure
    network     links between members and clients
    calls       gRPC calls over these links
    transport   the Raft messages, calls and snapshots of one member
    hardware    the volumes of one machine, their speed and their faults
    threads     jobs that take virtual time
    host        the event loop, threads and ports of one process
    machine     one member: assembled from the production code, killed and restarted
    cluster     all members, and the invariants that are checked after every event
    archivers   the continuous backup, with its `bucket`; `archive_checks` restores it
    replay      the state that follows from the committed log, which the checks expect
    limits      small limits for the store
    faults      what goes wrong, and when; also `staged` and `store_faults`
    clients     random operations, and the history of their results
    liveness    the rule that says when a cluster must recover by itself
    run         a phase with faults, the recovery, and the final checks, which use `raftkv.testing.checkers`

The seed determines everything: the order of events, lost messages, faults and delays. There are no sockets, threads or
real delays, and nothing depends on PYTHONHASHSEED.
"""
