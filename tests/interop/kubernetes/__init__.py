"""Kubernetes' own programs and tests on raftkv, and raftctl on what they store."""
