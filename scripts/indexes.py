"""Update the lists of all metrics and of all design decisions in docs/, or check that they are up to date (--check)."""

import re
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from raftkv.testing import MemberGroup
from scripts.generated import write_or_check

DOCS = Path(__file__).parent.parent / "docs"
SCRAPE_SECONDS = 60
METRIC = re.compile(r"^# HELP ((?!os_|process_|python_)\S+) (.*)\n# TYPE \1 (\w+)$", re.MULTILINE)
"""The name, description and type of a metric. Those of the process are left out, because they vary by system."""


def main() -> int:
    """Replace the generated part of each page, and return the exit status."""
    status = 0
    for file, lines in ((DOCS / "reference/metrics.md", metrics()), (DOCS / "decisions/README.md", decisions())):
        start, marker, _ = file.read_text().partition("<!-- generated -->\n")
        status |= write_or_check(file, "\n".join([start + marker, *lines, "\n<!-- end -->\n"]))
    return status


def metrics() -> Iterator[str]:
    """Yield the lines of a table of the metrics of a real member that has every optional one."""
    with (
        tempfile.TemporaryDirectory() as archive,
        MemberGroup(1, flags=["--metrics", "extensive", "--backup-url", f"file://{archive}"]) as group,
    ):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{group.endpoints}/metrics", timeout=SCRAPE_SECONDS) as response:
            text = response.read().decode()
    yield "| name | type | description |\n|---|---|---|"
    for name, description, kind in sorted(METRIC.findall(text)):
        yield f"| `{name}` | {kind} | {description} |"


def decisions() -> Iterator[str]:
    """Yield a link to each record, with its title."""
    for file in sorted(DOCS.glob("decisions/0*.md")):
        title = file.read_text().partition("\n")[0].removeprefix("# ")
        yield f"- [{title}]({file.name})"


if __name__ == "__main__":
    sys.exit(main())
