"""Compares what real clients see during a fault, on etcd and on raftkv."""
