"""-w table: a table with borders, for lists."""

from collections.abc import Sequence

from raftctl.printers import Printer, Row, displayed, write_line


class TablePrinter(Printer):
    """Prints right-aligned cells and centered headings."""

    def table(self, headings: Row, rows: Sequence[Row], records: object) -> None:
        rows = [tuple(map(displayed(), row)) for row in rows]
        widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]
        top, middle, bottom = (
            left + between.join("─" * (width + 2) for width in widths) + right
            for left, between, right in ("┌┬┐", "├┼┤", "└┴┘")
        )
        write_line(top)
        write_line("".join(f"│ {name:^{width}} " for name, width in zip(headings, widths, strict=True)) + "│")
        write_line(middle)
        for row in rows:
            write_line("".join(f"│ {cell:>{width}} " for cell, width in zip(row, widths, strict=True)) + "│")
        write_line(bottom)
