"""Builds and runs programs: members, raftctl, etcd, Kubernetes and others."""
