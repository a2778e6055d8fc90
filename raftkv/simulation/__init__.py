"""Deterministic simulation of a whole cluster: the production code, with virtual time, network, disks and clocks.

The seed determines everything: the order of events, lost messages, faults and delays. There are no sockets, threads or
real delays, and nothing depends on PYTHONHASHSEED. Numbers such as I4 refer to docs/explanations/guarantees.md.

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
"""
