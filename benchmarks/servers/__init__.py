"""The servers under test: the programs of etcd and raftkv, and clusters of them."""
