"""Clients that record their operations during faults, and the checks of what they recorded.

`raftkv.simulation.invariants` lists the guarantees that are checked.

In reading order:

    recording         the observations that all clients share
    recording_client  a client that records each call
    operations        random requests, which the simulation sends too
    holders           clients that hold leases and locks, and their checks
    recorder          runs all clients and watchers
    verdict           checks the recording against the members' logs
"""

from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload.recorder import Recorder
from raftkv.testing.workload.verdict import WorkloadSummary, verify

__all__ = ["Recorder", "Violation", "WorkloadSummary", "verify"]
