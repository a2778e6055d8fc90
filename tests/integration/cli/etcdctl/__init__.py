"""The commands that raftctl shares with etcdctl behave like etcdctl's."""
