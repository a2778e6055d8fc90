"""Aligned columns without borders, for the commands that etcdctl does not have."""

from collections.abc import Sequence

from raftctl.printers import Row
from raftkv.system.terminal import one_line


def columns(rows: Sequence[Row], alignments: str) -> list[str]:
    """Return one line for each row. `alignments` has `<` or `>` for each column.

    >>> columns([("KEYS", "PREFIX"), ("7", "a/")], "><")
    ['KEYS  PREFIX', '   7  a/']
    """
    rows = [row if "".join(row).isprintable() else tuple(map(one_line, row)) for row in rows]
    formats = [f"{side}{max(map(len, cells))}" for side, cells in zip(alignments, zip(*rows, strict=True), strict=True)]
    template = "  ".join(f"{{:{one}}}" for one in formats)
    return [template.format(*row).rstrip() for row in rows]
