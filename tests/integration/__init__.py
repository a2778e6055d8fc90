"""Tests of members, clients and commands as real processes.

They need Linux and free ports on loopback. Some faults need strace, or the permission to mount and to create network
namespaces. A few tests also use other programs, such as etcd, etcdctl or Docker.
"""
