"""One member's replicated state machine: Raft, the log and the stores, connected on the event loop.

Each module is one component. Apart from the running event loop and its logger, a component receives what it uses
through its constructor, so it can be read and tested alone. `wiring` builds the components in the order of their
dependencies. docs/explanations/architecture.md has a picture.

From the outside:
    replica             `Replica`: start and close
    api                 `ReplicaApi`: the twelve names that the services see
    environment         network, threads, clock and randomness, which the caller provides; options
    inbox               messages from other members
    archive_source      what the continuous backup sees
    wiring              who receives what

The path of a write:
    consensus           `propose` and `linearizable`
    proposals           calls that wait for their entry
    ready_loop                takes what Raft has ready, and passes it to the network, the log writer and the applier
    log_writer          makes entries and votes durable, and then acknowledges them
    applier             applies committed entries, a few milliseconds at a time
    state               `ReplicatedState`: keys, leases, users, members and alarms; apply, snapshot and restore
    alarms, membership  the two components of that state without a package of their own
    versions            the versions of the members, and the cluster version in force
    changes             the hash of that state, and the changes of each entry
    headers             the header of a response

Reads:
    reads               ReadIndex rounds
    key_reader          waits, authorizes, reads and times a range or a read-only transaction
    read_scheduler      runs large reads in steps
    watches             notifies watchers, and lets them catch up
    status              a read-only view of this member

Other requests:
    authentication      passwords and tokens
    leases              renewals, and expiry on the leader
    member_changes      checks and proposes a membership change
    replacement         the checks for a member that rejoins
    conf_changes        puts an applied change into force
    leadership          waits for a leader, and transfers leadership
    availability        decides when clients are sent to the other members
    quota               the space quota; `alarm_owners` decides who may hold its alarm
    maintenance         hashes, backups and defragmentation

The disk:
    flush               writes snapshots of the state to the store's files
    reclaimer           rewrites those files without compacted history
    log_retention       decides how much of the log stays
    recovery            explains a wait for entries that this member may have lost
    compaction          removes compacted history, and compacts automatically
    snapshot_transfer   sends and receives the store; `snapshot_files` has the steps on disk
    room, shortage      check that a received store fits, and report the space that is lacking
    installer           switches to a received store
    disk_monitor        detects a stalled disk; `stalled_leader` then transfers leadership

Damage:
    scrub                reads the whole store in the background
    corruption          compares the state with other members; `state_hashes` computes the hash
    repairs             leaves for a repair, and sends the store to members that have left
    borrowing           fetches damaged values from other members, for a snapshot
    vote_exchange       gets the votes of members that have left

Shared by the components:
    ticker              Raft's ticks, and periodic work
    wakeup              asks for a run of the Ready loop
    fail_stop           whether the member has stopped; `failures` explains why
    background          jobs in other threads
    protocols           the narrow types through which components call each other
    timings             histograms, and the log of slow requests
"""
