"""Workloads with two sizes each, whose cost should grow with their sum and not with their product.

`python -m benchmarks pairs` compares their CPU time with etcd's, and a test counts their steps.
"""

from tests.support.pairs import connections, keys, leases, roles, watchers

PAIRS = {pair.name: pair for module in (keys, watchers, roles, leases, connections) for pair in module.PAIRS}
