"""The wheel builds that are meant for other systems, as far as Linux can run them."""

import re

import pytest

from tests.support.paths import ROOT
from tests.support.programs.installation import run


@pytest.mark.soak
@pytest.mark.parametrize("platform", ["linux", "macos"])
def test_cibuildwheel_builds_one_wheel_for_each_supported_python(platform: str) -> None:
    tool = ROOT / "scripts/release_wheels.sh"
    builds = run(tool, "--print-build-identifiers", "--platform", platform, cwd=ROOT).split()
    supported = re.findall(r"Python :: 3\.(\d+)", (ROOT / "pyproject.toml").read_text())
    assert [build.partition("-")[0] for build in builds] == [f"cp3{minor}" for minor in supported]
