"""Upgrades of running clusters, and the data that released versions have written (CONTRIBUTING.md#cluster-versions).

`test_samples` opens the data directories, snapshots, archives, exports and cluster folders of each release. A sample
never changes: if a test fails, fix the code. `test_builds` takes the last release's server and raftctl from the git
history, so it needs a full clone. They run with the dependencies of the checkout.
"""
