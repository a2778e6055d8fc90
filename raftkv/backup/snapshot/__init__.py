"""Snapshot files: reading and writing etcd's format.

`raftkv.server.restore.new_data_dir` creates data directories from them. This package exports nothing, so that a
member imports only the writer.

The modules:
    snapshot_file  gzip and zip, the SHA-256 at the end of a file, and shared types
    bbolt          the pages and trees of etcd's database
    etcd_file      reads etcd's buckets
    etcd_log       finds writes in etcd's log that its database lacks
    conversion     imports them into a store
    keyspace       reads keys and their history without a server
    etcd_writer    writes a store as a snapshot file
"""
