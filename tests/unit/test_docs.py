"""Pages about the code name modules, classes and methods that exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCES = {path: path.read_text() for tree in ("raftkv", "cli") for path in (ROOT / tree).rglob("*.py")}
PAGES = ("README.md", "CONTRIBUTING.md", "docs/explanations/architecture.md")


@pytest.mark.parametrize("page", PAGES)
def test_every_named_module_exists(page: str) -> None:
    named = set(re.findall(r"`([\w/]+\.py)`", (ROOT / page).read_text()))
    files = {str(path.relative_to(ROOT)) for path in ROOT.glob("[!.]*/**/*.py")}
    assert sorted(name for name in named if not any(f"/{file}".endswith(f"/{name}") for file in files)) == []


@pytest.mark.parametrize("page", PAGES)
def test_every_named_method_exists(page: str) -> None:
    missing = []
    for owner, member in set(re.findall(r"\b([A-Z][a-z]\w+)\.([a-z_]+)\b", (ROOT / page).read_text())):
        texts = [text for text in SOURCES.values() if re.search(rf"^class {owner}\b", text, re.MULTILINE)]
        if not any(re.search(rf"def {member}\b|\b{member}\b.*[:=]", text) for text in texts):
            missing.append(f"{owner}.{member}")
    assert missing == []
