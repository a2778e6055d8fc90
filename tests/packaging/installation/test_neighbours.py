"""raftkv shares a process with other etcd packages from PyPI, whichever is imported first.

Guarantees: installs.
"""

import shutil
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.programs.installation import UV, run


class Neighbour(NamedTuple):
    requirement: str
    module: str
    put: str
    """The body of a coroutine that writes `value` to `key`, given `host` and `port`."""
    implementation: str = "upb"
    """The implementation of protobuf. Code from a protoc before 3.19 loads only with the one in plain Python."""


PUT_WITH_ETCD3 = "etcd3.client(host, port, timeout=60).put('key', 'value')"
NEIGHBOURS = [
    Neighbour("aetcd==1.0.0", "aetcd", "async with aetcd.Client(host, port) as c: await c.put(b'key', b'value')"),
    Neighbour("etcd3==0.12.0", "etcd3", PUT_WITH_ETCD3, "python"),
    Neighbour("python3-etcd3==0.13.0", "etcd3", PUT_WITH_ETCD3),
    Neighbour("etcd-sdk-python==0.0.7", "pyetcd", "pyetcd.client(host, port, timeout=60).put('key', 'value')"),
    Neighbour(
        "etcd3aio==0.3.0",
        "etcd3aio",
        "async with etcd3aio.Etcd3Client([f'{host}:{port}']) as c: await c.kv.put('key', 'value')",
    ),
]
"""CI runs the first, and soak tests the rest."""
RAFTKV = "raftkv.client, raftkv.testing, raftkv.server.member.member, raftctl.commands.kv"
PYTEST = (sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "raftkv.pytest_plugin")
CONFTEST = """
import {imports}
import asyncio, pytest

async def write(host, port):
    {put}

@pytest.fixture
def put():
    return lambda host, port: asyncio.run(write(host, port))
"""


@pytest.mark.parametrize(
    "neighbour",
    [NEIGHBOURS[0], *(pytest.param(one, marks=pytest.mark.soak) for one in NEIGHBOURS[1:])],
    ids=lambda one: one.requirement,
)
def test_a_project_uses_both(neighbour: Neighbour, tmp_path: Path) -> None:
    # The package goes into the project, because some packages have the same import name. Its dependencies are those
    # of the tests.
    into_project = (f"--python={sys.executable}", "--no-deps", "--target=.")
    run(*UV, "pip", "install", *into_project, neighbour.requirement, cwd=tmp_path)
    project = shutil.copy(Path(__file__).with_name("neighbour_project.py"), tmp_path / "test_project.py")
    variables = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": neighbour.implementation}
    for imports, selection, count in (
        (f"{neighbour.module}, {RAFTKV}", (), 4),
        # The members of a cluster are other processes, which the order of these imports cannot affect.
        (f"{RAFTKV}, {neighbour.module}", ("-k", "not test_the_cluster"), 3),
    ):
        (tmp_path / "conftest.py").write_text(CONFTEST.format(imports=imports, put=neighbour.put))
        # Both files have the same size, so Python could mistake the bytecode of the first for that of the second.
        shutil.rmtree(tmp_path / "__pycache__", ignore_errors=True)
        output = run(*PYTEST, project, *selection, cwd=tmp_path, **variables)
        assert f" {count} passed" in output, output
