"""The examples of docs/client.md run in order, and print what their comments say.

Guarantees: working-examples.
"""

import contextlib
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import Client
from raftkv.testing import until
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.client_guide import EXAMPLES, FURTHER_CALLS, GUIDE, printed, write_certificates
from tests.support.programs.servers import serve


@ALSO_ON_ETCD
@pytest.mark.parametrize("examples", [EXAMPLES, [FURTHER_CALLS]], ids=["page", "further calls"])
def test_the_examples_print_what_their_comments_say(
    examples: list[str], kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write_certificates(tmp_path)
    names: dict[str, Any] = {}
    with serve(kind, tmp_path / "server") as endpoint:
        monkeypatch.setenv("RAFTCTL_ENDPOINTS", endpoint)
        monkeypatch.chdir(tmp_path)
        try:
            for example in examples:
                exec(compile(example, "docs/client.md", "exec"), names)
                assert capsys.readouterr().out.splitlines() == printed(example), example
        finally:
            names["client"].close()
    assert len(EXAMPLES) >= 15


def test_the_service_hands_over_when_its_leader_is_terminated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code = re.search(r"^## A service with an election\n.*?^```python\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)[1]
    # With this TTL, only a release can explain the handover.
    assert "ttl=10" in code
    command = [sys.executable, "-c", code.replace("ttl=10", "ttl=3600")]
    with serve("raftkv", tmp_path) as endpoint, Client(endpoint, timeout=60) as client, contextlib.ExitStack() as stack:
        monkeypatch.setenv("RAFTCTL_ENDPOINTS", endpoint)

        def start(name: str) -> subprocess.Popen[str]:
            copy = stack.enter_context(subprocess.Popen([*command, name], stdout=subprocess.PIPE, text=True))
            stack.callback(copy.kill)
            return copy

        first = start("a")
        assert first.stdout.readline() == "a wrote invoice 1\n"
        second = start("b")
        until(lambda: client.count("/shop/billing/leader/") == 2, "b is a candidate")
        first.terminate()
        assert first.wait(60) == 0
        written = 1 + len(first.stdout.readlines())
        # The signal may have come between a write and its line.
        assert second.stdout.readline() in [f"b wrote invoice {written + step}\n" for step in (1, 2)]


def test_every_link_within_the_page_has_a_heading() -> None:
    anchors = {
        re.sub(r"[^\w-]", "", title.lower().replace(" ", "-")) for title in re.findall(r"^##+ (.*)", GUIDE, re.M)
    }
    assert set(re.findall(r"\]\(#(.*?)\)", GUIDE)) <= anchors
