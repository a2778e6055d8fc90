"""The tests, in five folders by what they need.

- `unit`: only Python.
- `simulation`: only Python, and spin for the formal model.
- `integration`: real processes of raftkv.
- `interop`: etcd, Go and other projects' clients.
- `packaging`: builds, deployment tools and a browser.

`support` holds the helpers that they share. A test whose program is missing is skipped, except in CI, where it fails.

A test of `make test` that takes 90 s counts as hung. pytest prints the stacks of its worker and stops, and its summary
names the test: `worker 'gw0' crashed while running …`. In the other suites, a test fails after 15 minutes, or after the
time in its marker `timeout`. CI runs the fast tests as plain Python, and the other suites on the compiled wheel,
except for the tests that are marked `plain_python`.

CI must end within 90 minutes even on two slow cores. So slow variants, such as the console on etcd and most backup
faults on S3, are soak tests. So are the slowest tests of the lab, the chart, the benchmarks and installations, and
these long runs, for `make test SUITE=soak ARGS=PATH`:

- tests/interop/robustness: the long form of etcd's robustness checks.
- tests/interop/survival: what clients see in the faults that CI leaves out, with all differences from etcd.
- tests/interop/programs: Dynamo, Mooncake, vineyard and Traefik, on etcd and on raftkv. Mooncake needs root.
- tests/interop/kubernetes/test_aged.py: repairs of a store that Kubernetes 1.24 and 1.34 wrote, with a rotated local
  key and with KMS.
- tests/interop/scale/test_large_store.py, with `COMPILED=1`: grows a member to 16 GiB, and updates three for 30
  minutes. It needs 45 GB of disk.
- tests/interop/scale/test_fleet*.py, with `COMPILED=1`: 2,500 clients for each core (up to 10,000) through failures,
  and 3,000 through storms.
- tests/integration/damage: 500 random storage faults with a new seed.
- tests/simulation/model: the model of elections.
- tests/packaging/compiled: the compiled simulator.
- tests/packaging/platforms: arm64 under qemu.
- tests/packaging/deploy/nodes: the chart on three Kubernetes nodes in Linux namespaces. It needs root and cgroup v1.

Other commands, in the environment that `make test` creates:

- `RAFTKV_PARTITION=proxies make partition` cuts links with proxies instead of network namespaces.
- `scripts/coverage.sh` measures the branch coverage.
- `python -m tests.simulation.bare_majority` simulates clusters in which a minority stays down after the faults.
- `python -m tests.support.incident SEED` runs a cluster with five misbehaving hosts, to practise finding them.
- `python -m tests.support.nodes DIR` keeps those Kubernetes nodes running, for tests with `TEST_CLUSTER=DIR` and for
  commands such as `DIR/enter kubectl get pods`.
"""
