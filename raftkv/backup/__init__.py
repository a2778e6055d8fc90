"""Backups: snapshot files in etcd's format, and the archive of continuous backup."""
