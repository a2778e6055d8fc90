"""Progress bars of long commands, on stderr if it is a terminal. A member never imports this module."""

import contextlib
import sys
from collections.abc import Callable, Iterator

lazy from rich.console import Console
lazy from rich.progress import BarColumn, Progress, TaskID, TaskProgressColumn, TextColumn, TimeElapsedColumn

from raftkv.system import stdio, terminal

_BAR_COLUMNS = 20


class ProgressBars:
    """One line for each activity, from its first update on. `progress_bars` creates it. Any thread may print."""

    def __init__(self, display: Progress | None) -> None:
        self._display = display
        self._tasks: dict[str, TaskID] = {}

    @property
    def visible(self) -> bool:
        """Whether stderr is a terminal. Otherwise updates have no effect."""
        return self._display is not None

    def show(self, doing: str, done: int = 0, total: int | None = None, detail: str = "") -> None:
        """Update the line of an activity, adding it if it is new.

        Args:
            doing: label at the start of the line, which also identifies it.
            done: amount completed, in the unit of `total`.
            total: amount of all the work; None: the bar shows only that the work goes on.
            detail: text beside the bar.
        """
        if self._display is None:
            return
        doing, detail = terminal.one_line(doing), terminal.one_line(detail)
        if doing not in self._tasks:
            self._tasks[doing] = self._display.add_task(doing, total=total, completed=done, detail=detail)
        self._display.update(self._tasks[doing], total=total, completed=done, detail=detail)

    def counter(self, doing: str, number: Callable[[int], str] = "{:,}".format) -> Callable[[int, int], None]:
        """Return a function that shows the amount done and the total, both formatted by `number`."""
        return lambda done, total: self.show(doing, done, total, f"{number(done)} of {number(total)}")

    def print(self, text: str) -> None:
        """Print lines to stderr, above the bars."""
        if self._display is None:
            print(text, file=sys.stderr, flush=True)
        else:
            self._display.console.print(
                terminal.escaped(text), markup=False, emoji=False, highlight=False, soft_wrap=True
            )


@contextlib.contextmanager
def progress_bars(*, transient: bool = False) -> Iterator[ProgressBars]:
    """Show progress until the block ends. With `transient`, the bars are erased then.

    A program that forks inside the block must use `raftkv.system.stdio`. The bars are drawn in a thread, and Python's
    own `sys.stderr` has a lock that would remain held in the child.
    """
    if not sys.stderr.isatty():
        yield ProgressBars(None)
        return
    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(_BAR_COLUMNS),
        TaskProgressColumn(),
        TextColumn("{task.fields[detail]}", markup=False),
        TimeElapsedColumn(),
    )
    console = Console(file=stdio.unescaped(sys.stderr))
    # By default, rich would divert to the terminal what the command prints into a pipe.
    with Progress(
        *columns, console=console, transient=transient, redirect_stdout=False, redirect_stderr=False
    ) as display:
        # rich hides the cursor, which would stay hidden if the command is killed or suspended.
        console.show_cursor()
        yield ProgressBars(display)
