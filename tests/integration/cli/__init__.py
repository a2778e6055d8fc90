"""The commands `raftctl` and `raftkv`, with real members."""
