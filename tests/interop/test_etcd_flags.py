"""raftkv accepts every flag that etcd lists in its help."""

import re
import shutil
import subprocess

import pytest

from raftkv.server.config.flags import parse
from raftkv.server.config.settings import ConfigError
from tests.support.programs.etcd_programs import find, required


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
