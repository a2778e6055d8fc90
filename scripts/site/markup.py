"""Adds the markup that only Sphinx needs, so that pages can do without it."""

import posixpath
import re
from collections.abc import Iterable


def navigation(contents: str, pages: Iterable[str]) -> str:
    """Return the sidebar. It has the sections and links of `contents`, which is docs/README.md, and then other pages.

    `pages` are the paths of all pages, without their suffix.
    """
    sections = {}
    unlisted = {page for page in pages if not page.startswith(("docs/README", "docs/decisions/"))}
    for section in contents.split("\n## ")[1:]:
        links = re.findall(r"\[([^]]+)\]\(([^)#]+)\.md\)", section)
        sections[section.partition("\n")[0]] = [f"{text} <{path}>" for text, path in links]
        unlisted -= {posixpath.normpath(f"docs/{path}") for _, path in links}
    sections["More"] = [f"/{page}" for page in sorted(unlisted)]
    return "".join(
        "\n".join(("\n```{toctree}", ":hidden:", f":caption: {caption}", "", *entries, "```\n"))
        for caption, entries in sections.items()
        if entries
    )
