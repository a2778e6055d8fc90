"""A member that lacks an optional dependency starts once the extra that its error names is installed."""

import re
from pathlib import Path

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import open_bucket
from raftkv.testing import Program
from tests.integration.cluster.archives import put, wait_archived
from tests.support.programs.installation import install
from tests.support.programs.processes import Cluster
from tests.support.programs.s3_server import BUCKET, s3_server
from tests.support.remedies import refusal


@pytest.mark.soak
def test_the_extras_for_an_encrypted_backup_to_s3_are_installed(pure_wheel: Path, tmp_path: Path) -> None:
    installation, url = install(tmp_path / "venv", pure_wheel), f"s3://{BUCKET}/archive"
    program = Program([str(installation.directory / "bin/raftkv")], {"PYTHONPATH": ""})
    flags = ("--backup-url", url, "--backup-recipient", str(Identity.generate().to_public()))
    with s3_server(tmp_path / "s3"), Cluster(tmp_path, 1, *flags, program=program) as one:
        for _ in ("s3", "age"):
            (extra,) = re.findall(r"pip install '\.(\[\w+\])'$", refusal(one.members[0]))
            # The wheel stands in for the clone.
            installation.add(f"raftkv{extra}", "--find-links", pure_wheel.parent)
        one.start()
        wait_archived(open_bucket(url), put(one, "key"))
