"""Saves what is intact in a damaged data directory as a snapshot file (`raftctl snapshot salvage`).

It only reads its source. A key in the result has its latest value, or is left out and reported: it never has an older
one. docs/recover.md describes what each kind of damage costs.

    run          locks the source, calls the other modules, and writes the file
    quarantined  finds the log and the store among quarantined files
    log          reads the entries of a log, also around damage
    store        copies the intact records of a store
    replay       applies the entries that follow the store, with the real state machine
    doubts       tracks what is unknown meanwhile, and finds the operations that depend on it
    report       what was saved, and what was not
"""

from raftkv.admin.salvage.report import SalvageReport, Undecided, Version
from raftkv.admin.salvage.run import salvage

__all__ = ["SalvageReport", "Undecided", "Version", "salvage"]
