"""One member's replicated state machine: Raft, the log and the stores, connected on the event loop.

A replica consists of components. Each receives what it uses through its constructor, so it can be read and tested
alone. docs/architecture.md has a diagram. To follow a write, begin with `driver`.

The interface:
    replica             `Replica`, which starts and stops the components
    wiring              builds the components and connects them
    api                 `ReplicaApi`: the components that the gRPC services use
    archive_source      the interface for the continuous backup
    environment         the network, threads, clock, randomness and options that the caller provides

The subpackages, each of which imports only those below it:
    integrity           detects damaged or diverged data, and starts repairs
    reads               serves ranges and read-only transactions
    leases              renews and expires leases
    members             adds, replaces and removes members
    auth                logs users in, and checks writes before they are proposed
    driver              drives the Raft node: the Ready loop, the log writer and the applier
    persistence         flushes and compacts the store, transfers snapshots, and enforces the quota
    state               the state that follows from the log: keys, leases, users, members and alarms
    runtime             threads, scheduling, timing and fail-stop
"""
