"""Raise each lower bound in pyproject.toml to the version in the lock files, or check that they agree (--check).

Only the pinned versions are tested, so raftkv must not claim to work with older ones.
"""

import re
import sys
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

ROOT = Path(__file__).resolve().parent.parent
LOCKS = ("dev", "site")


def raised(project: str, locks: str) -> str:
    """Return the text of pyproject.toml, with the newest pin that each requirement allows as its lower bound.

    A package may have two pins, if a platform needs an older one. Exits if a requirement allows none.
    """
    pins = re.findall(r"^([\w.-]+)==(\S+)", locks, re.MULTILINE)

    def raise_bound(found: re.Match[str]) -> str:
        wanted = Requirement(found[0])
        versions = (Version(version) for name, version in pins if name == canonicalize_name(wanted.name))
        if not (allowed := list(wanted.specifier.filter(versions, prereleases=True))):
            sys.exit(f"no lock file has {wanted}: run scripts/lock.sh")
        return f"{wanted.name}>={max(allowed)}{found['cap']}"

    return re.sub(r'(?<=")[\w.-]+>=[\w.]+(?P<cap>[^";]*)', raise_bound, project)


def main() -> None:
    """Update pyproject.toml. With --check, exit with 1 instead if it is out of date."""
    file = ROOT / "pyproject.toml"
    known = file.read_text()
    fresh = raised(known, "".join((ROOT / f"requirements/{name}.lock").read_text() for name in LOCKS))
    if "--check" not in sys.argv[1:]:
        file.write_text(fresh)
    elif fresh != known:
        sys.exit("the lower bounds in pyproject.toml are not the pinned versions: run scripts/lock.sh")


if __name__ == "__main__":
    main()
