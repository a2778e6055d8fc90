"""The examples of docs/guides/client.md run in order, and print what their comments say."""

import re
from pathlib import Path
from typing import Any

import pytest

from tests.support.client_guide import EXAMPLES, GUIDE, printed, write_certificates
from tests.support.programs.servers import serve


def test_the_examples_print_what_their_comments_say(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write_certificates(tmp_path)
    names: dict[str, Any] = {}
    with serve(kind, tmp_path / "server") as endpoint:
        monkeypatch.setenv("RAFTCTL_ENDPOINTS", endpoint)
        monkeypatch.chdir(tmp_path)
        try:
            for example in EXAMPLES:
                exec(compile(example, "docs/guides/client.md", "exec"), names)
                assert capsys.readouterr().out.splitlines() == printed(example), example
        finally:
            names["client"].close()
    assert len(EXAMPLES) > 15


def test_every_link_within_the_page_has_a_heading() -> None:
    anchors = {
        re.sub(r"[^\w-]", "", title.lower().replace(" ", "-")) for title in re.findall(r"^##+ (.*)", GUIDE, re.M)
    }
    assert set(re.findall(r"\]\(#(.*?)\)", GUIDE)) <= anchors
