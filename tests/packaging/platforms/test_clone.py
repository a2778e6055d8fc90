"""A clone with the defaults of Git for Windows has the same files as any other."""

import re
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.programs.installation import run

pytestmark = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="not a git repository")

INVALID_NAME = re.compile(r'[<>:"\\|?*]|[. ](/|$)|(^|/)(con|prn|aux|nul|com\d|lpt\d)([./]|$)', re.IGNORECASE)


def tracked() -> list[str]:
    return run("git", "ls-files", "-z", cwd=ROOT).split("\0")[:-1]


def test_no_file_changes(tmp_path: Path) -> None:
    """CR LF would break the scripts and the Makefile. A symbolic link would become a file that contains a path."""
    unix, windows = tmp_path / "unix", tmp_path / "windows"
    for directory, settings in (
        (unix, "-c core.autocrlf=false -c core.eol=lf -c core.symlinks=true"),
        (windows, "-c core.autocrlf=true -c core.eol=crlf -c core.symlinks=false"),
    ):
        run("git", *settings.split(), "checkout-index", "--all", f"--prefix={directory}/", cwd=ROOT)
    assert [name for name in tracked() if (unix / name).read_bytes() != (windows / name).read_bytes()] == []


def test_windows_can_store_every_name() -> None:
    names = tracked()
    assert list(filter(INVALID_NAME.search, names)) == []
    assert len(set(map(str.casefold, names))) == len(names)
