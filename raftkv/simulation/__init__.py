"""Deterministic simulation of a whole cluster: the production code, with virtual time, network, disks and clocks.

The seed determines everything: the order of events, lost messages, faults and delays. There are no sockets, threads or
real delays, and nothing depends on PYTHONHASHSEED. A repetition needs the same zstd, which determines the size of a
snapshot. `invariants` lists the checks, which have numbers such as I4.

Each part imports only parts that are listed after it:

    command     `raftkv sim`; `trace`, `timeline` and `shrink` help to understand a failing seed
    run         a phase with faults, the recovery, and the final checks, which use `raftkv.testing.checkers`
    faults/     what goes wrong, and when
    deployment/ a second cluster with the shipped settings, and an operator who makes mistakes
    checks/     the checks that drive the cluster, or judge it after the faults
    clients/    random operations and membership changes
    cluster     all machines of a run, with the invariants
    invariants/ what must hold after every event
    world/      time, disks, the network and machines
    options     what the seed chooses, including the small constants in `limits`

A run is beyond repair if a fault has left no intact majority (docs/guarantees.md). A member counts as recovering from
the fault that tears or damages its log until it has recorded the end of its recovery. Its own claim excuses nothing.

These are tested only on real processes:

- an orderly shutdown with its last upload, --restore-token, name resolution, and the lock of the data directory;
- requests at the size limit, full sockets, unauthenticated connections, a full quota, and hours of compaction;
- the probes, authentication except for roles, the Election API, snapshot files, the salvage, and encrypted archives;
- TLS, HTTP/1.1 and the gRPC client between members. Raft's messages bypass HTTP/2 here.

Runs rarely reach the optional features and errors of gRPC and HTTP/2, responses above 256 KiB, calls that are refused
after waiting for memory, and renewals that fail, need authentication or wait for the log. The random faults avoid most
losses that Raft cannot survive, and deployments meet no partitions or failing disks. A job runs at one instant, so the
disk operations of two threads never alternate.
"""
