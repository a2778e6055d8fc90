"""A member runs on arm64 under qemu, and its data moves between that architecture and x86-64.

qemu runs the real wheels for arm64, but shows neither their speed nor the weaker ordering of memory accesses.
"""

import platform
import random
from pathlib import Path

import pytest

from raftkv.supervision.program import RAFTKV
from raftkv.testing import Program
from tests.integration.cluster.store_files import flush, segments
from tests.support.paths import ROOT
from tests.support.programs.foreign import PYTHON, cached, debian_root, install_python, site_packages
from tests.support.programs.installation import run
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process

pytestmark = pytest.mark.skipif(platform.machine() != "x86_64", reason="needs an x86-64 machine")
VALUE_BYTES = (0, 1, 15, 100, 257, 3000, 20_000, 1_100_000)
"""Sizes for which the checksum takes different paths."""


@pytest.fixture
def arm64() -> Program:
    """The sources, on conda-forge's Python and a processor with only the first version of the instruction set."""
    qemu = debian_root("bookworm", "amd64", "qemu-user-static") / "usr/bin/qemu-aarch64-static"
    root = debian_root("bookworm", "arm64", "libstdc++6")
    prefix = cached("python-arm64", PYTHON, lambda empty: install_python(empty / "usr", "--platform=linux-aarch64"))
    python = [str(qemu), "-cpu", "cortex-a72", "-L", str(root), str(prefix / f"usr/bin/python{PYTHON}"), "-P"]
    site = site_packages("aarch64-manylinux_2_36")
    variables = {"PYTHONHOME": str(prefix / "usr"), "PYTHONPATH": f"{ROOT}:{site}"}
    assert run(*python, "-c", "import os; print(os.uname().machine)", cwd=ROOT, **variables) == "aarch64\n"
    return Program([*python, "-m", "raftkv"], variables)


def write(member: Process, prefix: str) -> dict[str, bytes]:
    """Write keys with a lease, compact the history, and return the keys with their values."""
    values = {f"{prefix}/{size}": random.Random(prefix).randbytes(size) for size in VALUE_BYTES}
    with member.client() as client:
        lease = client.lease(3600)
        for key, value in values.items():
            client.put(key, "overwritten")
            client.put(key, value, lease=lease)
        lease.abandon()
        client.admin.compact(client.admin.status().revision - 3, physical=True)
    return values


def state(member: Process, values: dict[str, bytes]) -> tuple[object, ...]:
    """Check that a member has exactly these keys and values. Return its hashes and its leases."""
    with member.client() as client:
        assert {one.key: one.value for one in client.scan()} == values
        return client.admin.hash_keys(), client.admin.hash_store(), sorted(client.lease_ids())


@pytest.mark.soak
def test_data_moves_from_arm64_to_x86_64_and_back(arm64: Program, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *STABLE_LEADER, program=arm64) as running:
        running.start()
        (member,) = running.members
        values: dict[str, bytes] = {}
        for writer, reader in (("arm64", RAFTKV), ("x86-64", arm64)):
            values |= write(member, f"{writer}/segments")
            flush(member)
            assert segments(member)
            values |= write(member, f"{writer}/log")
            before = state(member, values)
            member.kill()
            member.start(reader)
            running.wait_ready()
            assert state(member, values) == before
        member.stop()
        assert "slows down" not in member.log()
        assert "Traceback" not in member.log()
