"""The replicated state machine: everything that follows from the log alone.

Applying entries:
    state_machine       `ReplicatedState`: apply, snapshot and restore
    entries             the encoding of proposals in a log entry
    results             the interface through which results are reported
    changes             the hash of the state, and the changes of each entry

The state that is not in `raftkv.store`:
    membership          the members of the cluster
    versions            their versions, and the cluster version
    alarms              the active alarms
"""
