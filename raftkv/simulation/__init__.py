"""Deterministic simulation of a whole cluster: the production code, with virtual time, network, disks and clocks.

The seed determines everything: the order of events, lost messages, faults and delays. There are no sockets, threads or
real delays, and nothing depends on PYTHONHASHSEED. Numbers such as I4 refer to docs/explanations/guarantees.md.

A run:

    run             a phase with faults, the recovery, and the final checks, which use `raftkv.testing.checkers`
    options         what the seed chooses, including the small constants in `limits`
    clients         random operations, and the history of their results
    go_client       the headers of etcd's Go client, and the calls that it repeats
    members         an operator that changes the membership
    deployment      afterwards, another cluster with the shipped settings, and an operator who makes mistakes
    command         `raftkv sim`; `trace`, `timeline` and `shrink` help to understand a failing seed

The simulated cluster:

    scheduler       the heap of events, and an event loop for each process
    disk            a disk that loses unsynced data in a power failure
    network         links between members and clients
    sockets         connections over these links, which the real HTTP/2 server reads
    calls           calls over these connections, as gRPC or JSON (`codecs`)
    transport       the Raft messages, calls and snapshots of one member
    hardware        the volumes of one machine, their speed and their faults
    threads         jobs that take virtual time
    host            the event loop, threads and ports of one process
    machine         one member: assembled from the production code, killed and restarted
    cluster         all members, and the checks after every event
    archivers       the continuous backup, with its `bucket` and the `wall_clocks`

Faults:

    faults          the plan of a run, and simple faults of processes, links and disks
    staged          faults with several steps, which may wait for a `trigger`
    store_faults    interrupted flushes, full disks, and temporary damage to the store
    log_faults      torn writes and lost log tails; `copies` finds out which members still hold an entry
    rejoin_faults   lost and rolled-back volumes
    repair_faults   lasting damage, which the members must repair
    archive_faults  a failing archive, wrong clocks, damaged objects, and `foreign_writers`

Checks:

    invariants      the safety properties of Raft
    durability      what members do with entries that their disks lack, according to `observed_wal`
    replay          the expected state, which follows from the committed log
    answers         whether the responses of a call answer its requests
    liveness        the rule that says when a cluster must recover by itself
    rejoin_checks   when a leader may replace a member
    repair_checks   what a repair must preserve
    archive_checks  the continuous backup: its recovery, its `archive_restores` and its `archive_reports`
    stalls          availability while disks stall
    failover        availability when the leader dies
    space           availability while one disk is too small
    greedy          availability while clients fill the memory
    slow_readers    large responses and congested streams
    ledger          the sum of the counted memory, and its release
"""
