"""Backups: snapshot files in etcd's format, and the archive of continuous backup.

The subpackages:
    snapshot  reads and writes snapshot files
    archive   the format of a continuous backup, and everything that reads it without a cluster
    archiver  runs in every member: writes the archive, maintains it and checks it
"""
