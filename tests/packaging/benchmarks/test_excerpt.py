"""`--write` shortens a table for the page, but never hides a loss or a failure."""

from tests.support.benchmark_command import python

SCRIPT = """
import sys
from benchmarks.reports import page
machine = {"machine": "2 CPUs", "disk": "ext4", "etcd": "etcd Version: 3.7.4", "commit": "abc", "Python": "3.15.0"}
print(page.section("storage", sys.argv[1:], machine, "run"))
"""
REPORT = """\
| measurement | cluster | etcd | raftkv | raftkv ÷ etcd | ahead |
|---|---|---|---|---|---|
| shorter time | one | 2.00 s ±1% | 1.00 s ±1% | 0.50 | raftkv |
| higher rate | one | 1,000/s | 2,000/s | 2.00 | raftkv |
| sustained updates | one | 1,000/s | 2,000/s | 2.00 | raftkv |
| longer time | one | 1.00 s ±30% | 1.10 s ±30% | 1.10 | neither |
| lower rate | one | 2,000/s ±30% | 1,800/s ±30% | 0.90 | neither |
| close loss | one | 104 s | 104 s | 1.00 | etcd |
| failure | one | FAILED: an election | | | |
"""
PAGE = """\
`run`

Commit abc; etcd 3.7.4; Python 3.15.0; 2 CPUs

| measurement | raftkv | raftkv ÷ etcd | ahead |
|---|---|---|---|
| sustained updates, one | 2,000/s | 2.00 | raftkv |
| longer time, one | 1.10 s | 1.10 | neither |
| lower rate, one | 1,800/s | 0.90 | neither |
| close loss, one | 104 s | 1.00 | etcd |
| failure, one | FAILED: an election |
"""


def test_the_page_has_the_origin_each_loss_and_the_chosen_wins(capfd):
    assert python("-c", SCRIPT, *REPORT.splitlines()) == 0
    assert capfd.readouterr().out == PAGE
