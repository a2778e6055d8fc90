"""Prints the list of all metrics. docs/reference/metrics.md calls it through Cog."""

import re
import tempfile
import urllib.request
from pathlib import Path

from raftkv.testing import MemberGroup
from raftkv.transport.http.self_signed import ensure_certificate

SCRAPE_SECONDS = 60
METRIC = re.compile(r"^# HELP ((?!os_|process_|python_)\S+) (.*)\n# TYPE \1 (\w+)$", re.MULTILINE)
"""The name, description and type of a metric. Those of the process are left out, because they vary by system."""


def table() -> None:
    """Print a table of the metrics of a real member that has every optional one."""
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
    print("\n| name | type | description |\n|---|---|---|")
    for name, description, kind in sorted(METRIC.findall(text)):
        print(f"| `{name}` | {kind} | {description} |")
    print()
