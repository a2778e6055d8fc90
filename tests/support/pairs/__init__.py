"""Workloads with two sizes each, whose cost should grow with their sum and not with their product.

`python -m benchmarks pairs` compares their CPU time with etcd's, and a test counts their steps.
"""

from tests.support.pairs import connections, consistent_reads, keys, leases, roles, watchers

_MODULES = keys, watchers, consistent_reads, roles, leases, connections
PAIRS = {pair.name: pair for module in _MODULES for pair in module.PAIRS}
