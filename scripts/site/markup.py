"""Adds the markup that only Sphinx needs, so that pages and docstrings can do without it."""

import posixpath
import re
from collections.abc import Iterable, Iterator

_FIELDS = {"Args:": "param", "Raises:": "raises"}
"""Sphinx's name for the entries below each heading of a docstring."""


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


def restructured(docstring: Iterable[str]) -> Iterator[str]:
    """Yield a docstring as reStructuredText: `Args:` and `Raises:` as fields, and indented paragraphs as examples."""
    indented, field, before = False, "", ""
    for line in docstring:
        field = _FIELDS.get(line, field) if line else ""
        if field:
            yield "" if line in _FIELDS else re.sub(r"^    (\w[\w., ]*):", rf":{field} \1:", line)
        elif line != "Example:":
            if line.startswith("    ") and not indented and before in ("", "Example:"):
                yield from ("", ".. code-block:: python", "")
            yield line
        indented = line.startswith(" ") and not field if line else indented
        before = line
