"""What one member stores: the write-ahead log, the keyspace with its history, leases, users and watchers."""
