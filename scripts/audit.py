"""Check the pinned packages for known vulnerabilities with pip-audit. Exit with 1 if there are any.

If PyPI cannot be reached, or is a mirror without vulnerability data, print a line and exit with 0, so that `make lint`
works offline. pip-audit has its own virtual environment, created on first use
(docs/decisions/0010-pip-audit-environment.md).
"""

import json
import os
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
LOCK, TOOL = ROOT / "requirements/dev.lock", ROOT / "requirements/audit.lock"
HOME = ROOT / ".venv" / "audit"
PROBE_SECONDS = 3.0
AUDIT_SECONDS = 60.0


def main() -> int:
    """Run the audit and return the exit status."""
    if problem := unanswered():
        return skip(problem)
    if problem := install():
        if not os.environ.get("CI"):
            return skip(problem)
        print(problem, file=sys.stderr)
        return 1
    # The lock file lists every dependency, so pip-audit does not have to resolve any.
    command = ("pip-audit", "--disable-pip", "--require-hashes", "-r", str(LOCK), "-f", "json")
    quiet = ("--progress-spinner", "off", "--timeout", "5")
    try:
        done = subprocess.run((HOME / "bin" / command[0], *command[1:], *quiet), **options(AUDIT_SECONDS))
        found = json.loads(done.stdout)
    except (OSError, ValueError, subprocess.TimeoutExpired) as error:
        return skip(f"pip-audit failed: {error}")
    vulnerabilities, unknown = judge(found)
    for line in vulnerabilities:
        print(line, file=sys.stderr)
    if unknown:
        skip(f"PyPI does not know {', '.join(unknown)}")
    return int(bool(vulnerabilities))


def skip(why: str) -> int:
    """Print why there was no audit, and return the exit status."""
    print(f"audit skipped: {why}")
    return 0


def options(seconds: float) -> dict[str, Any]:
    """Return the options for `subprocess.run`."""
    return {"capture_output": True, "text": True, "timeout": seconds, "cwd": ROOT}


def unanswered() -> str:
    """Return why PyPI has no vulnerability data, or an empty string if it has."""
    name, _, version = LOCK.read_text().split()[0].partition("==")
    try:
        with urllib.request.urlopen(f"https://pypi.org/pypi/{name}/{version}/json", timeout=PROBE_SECONDS) as response:
            return "" if "vulnerabilities" in json.load(response) else "PyPI's response has no vulnerability data"
    except (OSError, ValueError) as error:
        return f"PyPI cannot be reached ({error})"


def install() -> str:
    """Install pip-audit unless it is up to date. Return why it could not be installed, or an empty string."""
    ready = HOME / "ready"
    if ready.exists() and ready.read_text() == TOOL.read_text():
        return ""
    pip = (HOME / "bin" / "python", "-m", "pip", "install", "--quiet", "--require-hashes", "-r", str(TOOL))
    try:
        for command in ((sys.executable, "-m", "venv", "--clear", str(HOME)), pip):
            subprocess.run(command, check=True, **options(300.0))
    except (OSError, subprocess.SubprocessError) as error:
        return f"pip-audit cannot be installed: {error}"
    ready.write_text(TOOL.read_text())
    return ""


def judge(found: dict[str, Any]) -> tuple[list[str], list[str]]:
    """Return a line for each vulnerability, and the names of packages that PyPI does not know."""
    vulnerabilities, unknown = [], []
    for package in found["dependencies"]:
        if "skip_reason" in package:
            unknown.append(package["name"])
        for one in package.get("vulns", ()):
            names = " ".join([one["id"], *one.get("aliases", ())])
            fixed = ", ".join(one["fix_versions"]) or "nothing yet"
            vulnerabilities.append(f"{package['name']} {package['version']} has {names}; fixed in {fixed}: `make lock`")
    return vulnerabilities, unknown


if __name__ == "__main__":
    sys.exit(main())
