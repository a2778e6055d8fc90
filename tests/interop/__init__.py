"""Tests that compare raftkv with etcd, and run software that was written for etcd.

They need Go, which builds etcd and parts of Kubernetes, and the clients under test.
"""
