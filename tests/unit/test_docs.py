"""Pages about the code name modules, classes and methods that exist, and the code names pages that exist."""

import re

import pytest

from raftkv.tools.lab.tour import SCENES
from tests.support.paths import ROOT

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


def test_every_named_page_exists() -> None:
    """A decision may be named by its number alone, and Sphinx names a page without its suffix."""
    trees = ("raftkv", "cli", "benchmarks", "deploy", "docs", "examples", "proto", "scripts", "tests", ".ci", ".github")
    files = [*ROOT.iterdir(), *(path for tree in trees for path in (ROOT / tree).rglob("*"))]
    named = {
        (name, str(file.relative_to(ROOT)))
        for file in files
        if file.is_file() and file.suffix not in (".pyc", ".png") and ".egg-info" not in str(file)
        for name in re.findall(r"(?<![\w/])docs/[\w/-]*(?:\.\w+)?", file.read_text(errors="replace"))
    }
    existing = {str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*")} | {"docs"}
    existing |= {re.sub(r"(/\d{4})-.*|\.md$", r"\1", name) for name in existing}
    assert len(named) > 100
    assert sorted((name, file) for name, file in named if name.rstrip("/") not in existing) == []


def test_the_reading_path_is_about_as_long_as_it_says() -> None:
    rows = re.findall(r"^\| (\[r.*?) \| (\d+) \|", (ROOT / "CONTRIBUTING.md").read_text(), re.MULTILINE)
    lengths = [sum(SOURCES[ROOT / path].count("\n") for path in re.findall(r"\((.*?)\)", links)) for links, _ in rows]
    assert lengths == pytest.approx([int(lines) for _, lines in rows], rel=0.15)
    assert sum(lengths) == pytest.approx(3000, rel=0.1)


@pytest.mark.parametrize(
    ("sentence", "row"),
    [
        ("took {} in etcd, and {} in raftkv", "time of HashKV | 1 member, 500,000 keys"),
        ("it used {1} of memory", "anonymous memory after sustained updates | 1 member, 500,000 keys"),
        ("etcd used {0},", "anonymous memory after sustained updates | 1 member, 500,000 keys"),
        ("made {1} updates a second", "sustained updates | 1 member, 500,000 keys"),
        ("and made {0}.", "sustained updates | 1 member, 500,000 keys"),
    ],
)
def test_the_figures_of_the_readme_are_those_of_the_last_benchmark(sentence: str, row: str) -> None:
    table = (ROOT / "benchmarks/README.md").read_text()
    (figures,) = re.findall(rf"^\| {re.escape(row)} \| (.*?)(?:/s)? \| (.*?)(?:/s)? \|", table, re.MULTILINE)
    assert sentence.format(*figures) in (ROOT / "README.md").read_text()


def test_the_tour_has_the_scenes_that_the_readme_says() -> None:
    assert "ten scenes explains Raft, from one write to a snapshot transfer" in (ROOT / "README.md").read_text()
    assert (len(SCENES), SCENES[0].title, SCENES[-1].title) == (10, "One write", "A snapshot transfer")
