"""Backups: snapshot files in etcd's format, and the archive of continuous backup.

The subpackages:
    snapshot  reads and writes snapshot files
    archive   uploads changes continuously, and exports any restore point as a snapshot file
"""
