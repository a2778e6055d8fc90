"""Adds the markup that only Sphinx needs, so that pages can do without it."""

import re
from collections.abc import Iterable


def navigation(readme: str, pages: Iterable[str]) -> str:
    """Return the sidebar. It has the pages in the order of README's table of pages, and then all others.

    `pages` are the paths of all pages, without their suffix.
    """
    links = [re.findall(r"\]\(([^)#]+)\.md\)", table) for table in re.findall(r"(?m)(?:^\|.*\n)+", readme)]
    longest = max(links, key=len)
    listed = dict.fromkeys(longest)
    others = sorted(set(pages) - {"README", *listed})
    return "\n".join(("\n```{toctree}", ":hidden:", "", *listed, *others, "```\n"))
