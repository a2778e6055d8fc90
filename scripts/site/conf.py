"""Sphinx's settings, and the hooks that adapt the pages to it."""

from pathlib import Path
from typing import Any

from raftkv import __version__
from scripts.site import markup

ROOT = Path(__file__).parents[2]

project = "raftkv"
release = __version__
extensions = ["myst_parser"]

root_doc = "README"
include_patterns = ["*.md", "docs/**", "benchmarks/**", "deploy/**", "examples/**"]
exclude_patterns = [".*", "build", "dist"]
source_suffix = {".md": "markdown"}
myst_heading_anchors = 4
highlight_language = "none"
# Smart quotes would turn the two hyphens of a flag into a dash.
smartquotes = False

html_theme = "furo"
html_title = f"raftkv {release}"
html_copy_source = False
html_show_copyright = False


def setup(app: Any) -> None:
    """Register the hooks."""
    app.connect("source-read", _add_navigation)
    app.connect("doctree-read", _link_directories)
    app.connect("build-finished", _write_entry_page)


def _add_navigation(app: Any, name: str, source: list[str]) -> None:
    if name == root_doc:
        source[0] += markup.navigation(source[0], app.env.found_docs)


def _link_directories(app: Any, document: Any) -> None:
    """Let a link to a directory lead to its README. Without one, the site has nothing to show, and keeps the text."""
    page = Path(app.env.docname)
    for link in list(document.findall(lambda node: node.tagname == "pending_xref" and node["reftype"] == "myst")):
        directory = (ROOT / page.parent / link["reftarget"]).resolve()
        if link["refdomain"] is not None or not directory.is_dir():
            continue
        if (directory / "README.md").exists():
            link.attributes.update(refdomain="doc", reftarget=f"{directory.relative_to(ROOT)}/README", reftargetid=None)
        else:
            link.replace_self(link.children)


def _write_entry_page(app: Any, _: Exception | None) -> None:
    redirect = f'<!doctype html><meta http-equiv="refresh" content="0; url={root_doc}.html"><title>raftkv</title>\n'
    (Path(app.outdir) / "index.html").write_text(redirect)
