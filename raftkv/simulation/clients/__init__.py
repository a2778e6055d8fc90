"""The simulated clients: the `workload`, the retry rules of etcd's `go_client`, and an operator of the `members`."""
