"""The server around a replica: settings, the data directory, the etcd API, and the life of a member."""
