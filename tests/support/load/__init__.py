"""Load from etcd's Go client, and measurements of a member under load. The tests and the benchmarks share them."""
