"""The tests in the folder `windows` pass under Wine, and Linux can use the data that they leave."""

import shutil
from pathlib import Path

import pytest

from raftkv.testing import HostedMember
from tests.support.programs import wine
from tests.support.programs.raftctl import BOUND_SECONDS


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_raftkv_works_under_wine_and_its_data_opens_on_linux(tmp_path: Path) -> None:
    try:
        done = wine.python(tmp_path, "-m", "pytest", "Z:/checkout/tests/packaging/platforms/windows", "--basetemp=Z:/t")
    finally:
        shutil.rmtree(tmp_path / "home", ignore_errors=True)
    print(done.stdout)
    assert done.returncode == 0
    with HostedMember(flags=[f"--data-dir={tmp_path}/t/killed"]) as member:
        client = member.client(timeout=BOUND_SECONDS)
        assert client.get("after").value == b"the restart"
        assert client.admin.hash_keys().hash == int((tmp_path / "t/killed.hash").read_text())
        assert "Windows" not in member.log()
