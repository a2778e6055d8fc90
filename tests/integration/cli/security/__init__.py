"""Credentials, and the folders of `raftctl cluster`."""
