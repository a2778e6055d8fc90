"""The Kubernetes workload: the cost of a real control plane on three members.

members    the cluster, and its figures during a phase
traffic    the Go program that records and replays requests
workload   the phases with Kubernetes itself
recording  the same phases from a file, without Kubernetes
"""
