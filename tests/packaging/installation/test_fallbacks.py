"""A library that runs without its native code is reported."""

from pathlib import Path

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.system import fallbacks
from raftkv.testing import Program
from tests.support.programs.installation import PIP, install, pins, run
from tests.support.programs.processes import cluster
from tests.support.remedies import advised, quoted, wait_gone

EXTENSIONS = {fallbacks.PROTOBUF: "google/_upb/*.so", fallbacks.UVLOOP: "uvloop/*.so"}


@pytest.mark.soak
@pytest.mark.parametrize("cause", ["variable", "extension"])
def test_slow_libraries_are_reported_until_they_are_repaired(cause: str, pure_wheel: Path, tmp_path: Path) -> None:
    """`cause` says why protobuf is slow. A missing extension, as on musl, has to be built."""
    installation = install(tmp_path / "venv", pure_wheel)
    variables = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"} if cause == "variable" else {}
    broken = [one for one in EXTENSIONS if one is not fallbacks.PROTOBUF or cause == "extension"]
    for fallback in broken:
        (extension,) = installation.directory.glob(f"lib/*/site-packages/{EXTENSIONS[fallback]}")
        extension.unlink()
    version = installation.run("raftkv", "--version", **variables)
    assert version.splitlines()[3:] == [f"Warning: {fallback}" for fallback in EXTENSIONS]

    command = [str(installation.directory / "bin/raftkv")]
    with cluster(tmp_path, 1, program=Program(command, {"PYTHONPATH": "", **variables})) as running:
        (member,) = running.members
        found = advised(running.endpoints, "slow-library", Remedy.REPAIR_LIBRARY)
        assert found["evidence"] == ["It runs without the native code of protobuf and uvloop."]
        member.stop()

        (tmp_path / "constraints").write_text("\n".join(pins("run")))
        for fallback in broken:
            _, *arguments = quoted(fallback.remedy, "pip ").split()
            run(*PIP, "--python", installation.directory, *arguments, "-c", "constraints", cwd=tmp_path)
        assert "Warning" not in installation.run("raftkv", "--version")
        member.start(Program(command, {"PYTHONPATH": ""}))
        running.wait_ready()
        wait_gone(running.endpoints, "slow-library")
        assert [member.log().count(str(fallback)) for fallback in EXTENSIONS] == [1, 1]
