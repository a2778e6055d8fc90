"""The commands of raftctl."""
