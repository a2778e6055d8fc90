"""A Kubernetes cluster with three real nodes, which stores its own state in raftkv.

It needs root and cgroup v1, but neither a registry nor a hypervisor. `python -m tests.support.nodes --help` explains
how to keep one running between tests.
"""
