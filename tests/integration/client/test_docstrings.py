"""Each public function of both clients has an example, which prints what its comments say."""

import ast
import asyncio
import contextlib
import functools
import inspect
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftkv.client as package
from raftkv.client import rpcs
from raftkv.testing import HostedMember, until
from tests.support.client_guide import printed, write_certificates
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, cluster

PUBLIC = {name: getattr(package, name) for name in package.__all__}
# The reference has the signature of every public function and constructor (tests/unit/scripts/test_api_reference.py).
FUNCTIONS = re.findall(r"^###+ ([\w.]+)\n\n```text\n", (ROOT / "docs/reference/client-api.md").read_text(), re.M)
FUNCTIONS += [f"Async{name}" for name in FUNCTIONS if f"Async{name.partition('.')[0]}" in PUBLIC]


def example_of(name: str) -> str:
    first, *rest = name.split(".")
    docstring = inspect.getdoc(functools.reduce(getattr, rest, PUBLIC.get(first) or getattr(rpcs, first))) or ""
    found = re.search(r"^Example:\n((?:    .*\n?)+)", docstring, re.MULTILINE)
    return textwrap.dedent(found[1]) if found else ""


def test_every_public_function_has_an_example_that_calls_it() -> None:
    assert {"Client.get", "AsyncLock.acquire", "Put"} <= set(FUNCTIONS)
    assert [name for name in FUNCTIONS if f"{name.rpartition('.')[2]}(" not in example_of(name)] == []


@contextlib.contextmanager
def empty_store(name: str, directory: Path) -> Iterator[str]:
    if name.endswith(("promote_member", "move_leader")):
        with cluster(directory, 1, *STABLE_LEADER) as group:
            new = group.add_member(learner=True)
            if name.endswith("move_leader"):
                group.promote(new)
            else:
                # A learner may lag by a tenth of the log, so with these entries its last acknowledgement may be late.
                writer, learner = (one.client(timeout=CALL_SECONDS) for one in (group.leader(), new))
                for _ in range(20):
                    writer.put("key", "value")
                    until(lambda: learner.admin.status().revision == writer.admin.status().revision)
            yield group.endpoints
    else:
        with HostedMember(flags=["--bcrypt-cost", "4"]) as member:
            yield member.endpoints


# Inherited methods share an example, which runs once for each client.
@pytest.mark.parametrize("name", [*{(example_of(one), one.startswith("Async")): one for one in FUNCTIONS}.values()])
def test_an_example_prints_what_its_comments_say(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    example = example_of(name)
    code = compile(example, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if ".pem" in example:
        write_certificates(tmp_path)

    async def run() -> None:
        async with package.AsyncClient(timeout=CALL_SECONDS) as client:
            await eval(code, PUBLIC | {"client": client})

    with empty_store(name, tmp_path) as endpoints, contextlib.chdir(tmp_path):
        monkeypatch.setenv("RAFTCTL_ENDPOINTS", endpoints)
        if name.startswith("Async"):
            with asyncio.Runner() as runner:
                runner.run(run())
        else:
            assert not code.co_flags & inspect.CO_COROUTINE
            with package.Client(timeout=CALL_SECONDS) as client:
                exec(code, PUBLIC | {"client": client})
    assert capsys.readouterr().out.splitlines() == printed(example), example
