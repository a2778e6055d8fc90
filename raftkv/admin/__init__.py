"""Programs for people who study or operate a cluster.

Subpackages:

    doctor      diagnoses a running cluster (`raftctl doctor`, `raftctl du`, `raftctl top`)
    console     a browser UI for any etcd v3 cluster
    browse      lists keys as folders, and finds their history (the console, `raftctl ls`, `raftctl history`)
    salvage     saves what is intact in a damaged data directory (`raftctl snapshot salvage`)
    lab         a real cluster with faults, in the browser (`raftkv lab`)
    simulation  a deterministic simulation of a whole cluster (`raftkv sim`)

The module `commands` has `raftkv check` and `raftkv wal`.
"""
