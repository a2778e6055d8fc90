"""What `raftctl doctor`, `raftctl du` and the console find out about a cluster of raftkv or etcd. It only reads.

`gather` observes the members and returns `facts`. `rules` judges these without I/O, and returns a `report` with
`remedies`. `usage` adds up keys and bytes by prefix. See docs/guides/troubleshooting.md.
"""
