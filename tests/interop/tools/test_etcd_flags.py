"""raftkv accepts every flag that etcd lists in its help, and has the same defaults."""

import re
import shutil
import subprocess

import pytest

from raftkv.server.config.flags import SETTINGS, parse
from raftkv.server.config.settings import ConfigError
from tests.support.paths import ROOT
from tests.support.programs.etcd_programs import find, required

UNLISTED = {
    "enable-grpc-gateway": "true",
    "max-concurrent-streams": str(2**32 - 1),
    "snapshot-catchup-entries": "5000",
}
"""The defaults in etcd's source for which its help has no value."""
DIFFERENT = {"cors", "corrupt-check-time", "data-dir", "initial-corrupt-check", "log-format", "log-outputs"}
"""The flags with another default. docs/etcd.md lists them."""


@pytest.mark.parametrize("program", [pytest.param(find("etcd"), marks=required), shutil.which("etcd")])
def test_every_flag_in_the_help_of_etcd_is_accepted(program: str | None) -> None:
    if program is None:
        pytest.skip("etcd is not installed")
    text = subprocess.run([program, "--help"], capture_output=True, text=True).stdout
    listed = set(re.findall(r"^  --([a-z0-9-]+)", text, re.MULTILINE)) - {"config-file"}
    assert len(listed) > 60
    defaults = dict(re.findall(r"^  --([a-z0-9-]+) '(.*?)'", text, re.MULTILINE))
    # The help text has the name of a Go constant here.
    defaults.pop("max-concurrent-streams", None)
    for flag in sorted(listed):
        try:
            parse(["--advertise-client-urls=http://localhost:2379", f"--{flag}={defaults.get(flag, '')}"], {})
        except ConfigError as error:
            assert flag not in defaults, error
            assert "unknown flag" not in str(error), flag


@required
def test_a_default_differs_from_that_of_etcd_only_for_a_documented_reason() -> None:
    text = subprocess.run([find("etcd"), "--help"], capture_output=True, text=True).stdout
    theirs = {flag: value.strip("'") for flag, value in re.findall(r"^  --([a-z0-9-]+) ?(.*)", text, re.MULTILINE)}
    (theirs["initial-corrupt-check"],) = re.findall(r"InitialCorruptCheck=.*default=(\w+)", text)
    ours, different = parse([], {}), set()
    for flag in theirs.keys() & SETTINGS.keys():
        given = parse(["--advertise-client-urls=http://localhost:2379", f"--{flag}={(theirs | UNLISTED)[flag]}"], {})
        if getattr(given, SETTINGS[flag].name) != getattr(ours, SETTINGS[flag].name):
            different.add(flag)
    assert different == DIFFERENT
    items = [item for item in (ROOT / "docs/etcd.md").read_text().split("\n- ")[1:] if "default" in item]
    assert {flag for flag in SETTINGS if any(f"`--{flag}`" in item for item in items)} == DIFFERENT
