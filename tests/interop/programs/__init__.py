"""Unmodified programs that are written for etcd, each on etcd and on raftkv with the same assertions.

Each program runs on its main path, at a starting cluster, at a late follower and through a killed leader.
`harness` provides these situations, and `drivers` holds the code that runs in the programs' own environments.
"""
