"""In CI, a skipped test fails unless its reason is listed here. Otherwise a missing program would go unnoticed."""

import os
import re

import pytest

from raftkv.system.processes import lacks_proc

needs_proc = pytest.mark.skipif(lacks_proc(), reason="on Linux, this needs /proc")
"""For tests of what Linux offers only in /proc. `.ci/newcomer` finds this name, and repeats them with /proc."""
ACCEPTED = (
    # The test does not apply to one of its variants.
    "needs plain Python: ",
    "etcd supports RangeStream since 3.7",
    "on Linux, this needs /proc",
    "only Linux has these files",
    # The machine does not allow it, although all programs are installed.
    "a private one fails: ",
    "not permitted here: ",
    "is not allowed here",
    "namespaces need root",
    "not a git repository",
)
"""Parts of the reasons for which CI may skip a test."""
_MISSING_PROGRAM = re.compile(r"\[Errno 2\]|no strace")
"""Some faults give the same reason for a missing program as for a missing permission, followed by this."""


def fail_in_ci(report: pytest.TestReport | pytest.CollectReport) -> None:
    """Turn the report of a skipped test or module into a failure, if $CI is set and the reason is not accepted."""
    if os.environ.get("CI") and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if _MISSING_PROGRAM.search(reason) or not any(part in reason for part in ACCEPTED):
            report.outcome = "failed"
            report.longrepr = (
                f"{reason}\nCI does not skip this test. Install what it needs in .ci/install, or, if no installation "
                "can help, add the reason to tests/support/skips.py."
            )
