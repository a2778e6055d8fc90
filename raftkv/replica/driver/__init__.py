"""Drives the Raft node: feeds it messages, ticks and proposals, and handles each `Ready`.

The path of a write, in order:
    consensus           the entry point for writes and linearizable reads
    proposals           queues and batches proposals, and holds the calls that wait for them
    ready_loop          submits them to Raft, and distributes each `Ready`
    log_writer          persists entries and votes with group commit
    applier             applies committed entries, a few milliseconds at a time
    responder           turns their results into responses
    headers             encodes the header of a response
    watches             notifies watchers, in turns with the applier
    fan_out             paces the delivery to large groups of watchers

The other inputs of Raft:
    inbox               messages from other members
    ticker              ticks, which also run the periodic work of other components
    reads               ReadIndex rounds for linearizable reads
    conf_changes        applied membership changes
    installer           snapshots that the leader has sent

Leadership and the log:
    leadership          waits for a leader, and transfers leadership
    forwarding          runs a request at the leader
    stalled_leader      transfers leadership if the leader's disk stalls
    commit_lag          notices when entries take long to be committed
    founding            agrees with the other founders on the history ID, and records it in the log
    log_retention       decides how much of the log is kept
    log_recovery        tells the operator that this member may have lost acknowledged entries

The member's condition:
    status              a read-only view for the services and health checks
    availability        decides when to drain clients to other members
"""
