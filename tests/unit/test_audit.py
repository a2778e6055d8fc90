"""How `make lint` reports the findings of pip-audit. Nothing here accesses the network."""

import io
import json
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from scripts import audit

SAFE = {"name": "h11", "version": "0.16.0", "vulns": []}
VULNERABLE = {
    "name": "h2",
    "version": "4.0",
    "vulns": [{"id": "PYSEC-1", "aliases": ["CVE-1"], "fix_versions": ["4.1"], "description": "…"}],
}


def test_a_vulnerability_is_reported_with_its_fix() -> None:
    vulnerabilities, unknown = audit.judge(
        {"dependencies": [SAFE, VULNERABLE, {"name": "raftkv", "skip_reason": "not on PyPI"}]}
    )
    assert vulnerabilities == ["h2 4.0 has PYSEC-1 CVE-1; fixed in 4.1: `make lock`"]
    assert unknown == ["raftkv"]
    assert audit.judge({"dependencies": [SAFE]}) == ([], [])


@pytest.mark.parametrize(
    ("found", "status", "message"),
    [
        ([SAFE, VULNERABLE], 1, "h2 4.0 has PYSEC-1 CVE-1; fixed in 4.1: `make lock`\n"),
        ([SAFE], 0, ""),
        ([SAFE, {"name": "raftkv", "skip_reason": "not on PyPI"}], 0, ""),
    ],
)
def test_lint_fails_only_on_known_vulnerabilities(
    found: list[dict[str, Any]],
    status: int,
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """A script replaces pip-audit. It prints a prepared report and records its arguments."""
    answer, recorded = tmp_path / "answer", tmp_path / "recorded"
    answer.write_text(json.dumps({"dependencies": found}))
    program = tmp_path / "bin" / "pip-audit"
    program.parent.mkdir()
    script = f"import sys; open({str(recorded)!r}, 'w').write(' '.join(sys.argv)); print(open({str(answer)!r}).read())"
    program.write_text(f"#!{sys.executable}\n{script}\nsys.exit({status})\n")
    program.chmod(0o755)
    monkeypatch.setattr(audit, "HOME", tmp_path)
    monkeypatch.setattr(audit, "unanswered", lambda: "")
    monkeypatch.setattr(audit, "install", lambda: "")
    assert audit.main() == status
    assert capsys.readouterr().err == message
    assert f" --require-hashes -r {audit.LOCK} " in recorded.read_text()


def offline(*arguments: Any, **more: Any) -> io.BytesIO:
    raise urllib.error.URLError("no route")


@pytest.mark.parametrize(
    "answer", [offline, lambda *_, **__: io.BytesIO(b"{}"), lambda *_, **__: io.BytesIO(b"<html>")]
)
def test_the_audit_is_skipped_without_an_answer_from_pypi(
    answer: Callable[..., io.BytesIO], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(urllib.request, "urlopen", answer)
    assert audit.main() == 0
    assert capsys.readouterr().out.startswith("audit skipped: ")


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("true", 1)])
def test_a_failed_installation_is_an_error_only_in_ci(ci: str, status: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(audit, "unanswered", lambda: "")
    monkeypatch.setattr(audit, "install", lambda: "pip-audit cannot be installed")
    assert audit.main() == status


def test_the_audit_first_checks_that_pypi_lists_vulnerabilities(monkeypatch: pytest.MonkeyPatch) -> None:
    recorded = []

    def answer(url: str, timeout: float) -> io.BytesIO:
        recorded.append(url)
        return io.BytesIO(b'{"vulnerabilities": []}')

    monkeypatch.setattr(urllib.request, "urlopen", answer)
    assert audit.unanswered() == ""
    assert recorded[0].startswith("https://pypi.org/pypi/")
    assert "==" not in recorded[0]
