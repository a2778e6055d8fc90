"""Which watches and leases of real clients survive a fault, on etcd and on raftkv."""
