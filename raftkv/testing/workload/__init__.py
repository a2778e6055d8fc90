"""Clients that record their operations during faults, and the checks of what they recorded
(docs/explanations/guarantees.md)."""

from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload.recorder import Recorder
from raftkv.testing.workload.verdict import WorkloadSummary, verify

__all__ = ["Recorder", "Violation", "WorkloadSummary", "verify"]
