"""Reads keys and their changes from a cluster, a snapshot file or an archive."""
