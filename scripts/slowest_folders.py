"""Print the ten folders whose tests took longest, from the JUnit reports in the arguments."""

import re
import sys
from collections import Counter
from collections.abc import Iterable
from xml.etree import ElementTree


def slowest(reports: Iterable[str]) -> list[tuple[str, int]]:
    """Return the ten folders with the most seconds, summed over all workers."""
    milliseconds: Counter[str] = Counter()
    for report in reports:
        for case in ElementTree.parse(report).iter("testcase"):
            # A module without `test_` has doctests. An interrupted run leaves a case without attributes.
            package = re.sub(r"\.(test_.*|\w+)$", "", case.get("classname", ""))
            milliseconds[package.replace(".", "/")] += round(1000 * float(case.get("time", 0)))
    return [(folder, round(total / 1000)) for folder, total in milliseconds.most_common(10)]


if __name__ == "__main__":
    for folder, seconds in slowest(sys.argv[1:]):
        print(f"{seconds:6} s  {folder}")
