"""Update the list of all metrics in docs/reference/metrics.md, or check that it is up to date (--check)."""

import re
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from raftkv.testing import MemberGroup
from raftkv.transport.http.self_signed import ensure_certificate
from scripts.generated import write_or_check

FILE = Path(__file__).parent.parent / "docs/reference/metrics.md"
SCRAPE_SECONDS = 60
METRIC = re.compile(r"^# HELP ((?!os_|process_|python_)\S+) (.*)\n# TYPE \1 (\w+)$", re.MULTILINE)
"""The name, description and type of a metric. Those of the process are left out, because they vary by system."""


def main() -> int:
    """Replace the generated part of the page, and return the exit status."""
    before, start, _, end, after = re.split(r"(<!-- (?:generated|end) -->\n)", FILE.read_text())
    return write_or_check(FILE, "\n".join([before + start, *metrics(), "", end + after]))


def metrics() -> Iterator[str]:
    """Yield the lines of a table of the metrics of a real member that has every optional one."""
    with tempfile.TemporaryDirectory() as directory:
        certificate, key = Path(directory, "cert.pem"), Path(directory, "key.pem")
        ensure_certificate(certificate, key, ["127.0.0.1"], years=1)
        flags = ["--metrics=extensive", f"--backup-url=file://{directory}/archive"]
        flags += [f"--peer-cert-file={certificate}", f"--peer-key-file={key}"]
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with (
            MemberGroup(1, flags=flags, peer_tls=True) as group,
            direct.open(f"http://{group.endpoints}/metrics", timeout=SCRAPE_SECONDS) as response,
        ):
            text = response.read().decode()
    yield "| name | type | description |\n|---|---|---|"
    for name, description, kind in sorted(METRIC.findall(text)):
        yield f"| `{name}` | {kind} | {description} |"


if __name__ == "__main__":
    sys.exit(main())
