"""What one member stores: the write-ahead log, the keyspace with its history, leases, users and watchers.

Modules, in reading order:
- `wal`: the write-ahead log, with Raft's entries, term and vote.
- `engine`: the files that hold the applied state.
- `mvcc`: etcd's keys, revisions and transactions, on top of the engine.
- `lease`, `watch`, `auth`: leases, watchers, and users with their roles.
"""
