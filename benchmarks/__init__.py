"""Benchmarks that compare raftkv with etcd, or two commits of raftkv. README.md has a map of the packages."""
