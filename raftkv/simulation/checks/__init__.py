"""The checks that drive a whole cluster, or judge it after the faults."""
