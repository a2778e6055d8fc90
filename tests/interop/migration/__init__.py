"""Data that moves between raftkv and etcd, kine or age."""
