"""Progress is shown only on a terminal, and never reaches what a command prints."""

import json
import subprocess
import sys

from tests.support.programs.raftctl import BOUND_SECONDS, environment
from tests.support.terminal import ERASE_LINE, FULL_BAR, run_on_terminal

PROGRAM = """
import sys
from raftkv.system.progress_bars import progress_bars

with progress_bars() as bars:
    bars.counter("copying to [red]")(2000, 2000)
    bars.print("a [red]note :smile:")
    print("result")
print("rich" in sys.modules)
"""


def test_bars_and_notes_go_to_the_terminal_and_results_to_stdout() -> None:
    status, shown, stdout = run_on_terminal(python=("-c", PROGRAM))
    assert (status, stdout) == (0, "result\nTrue\n")
    assert f"copying to [red] {FULL_BAR} 2,000 of 2,000" in shown
    assert f"{ERASE_LINE}a [red]note :smile:\r\n" in shown


def test_without_a_terminal_nothing_is_drawn_and_rich_is_not_imported() -> None:
    command, variables = [sys.executable, "-c", PROGRAM], environment(FORCE_COLOR="1", TTY_COMPATIBLE="1")
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=BOUND_SECONDS, check=True)
    assert (done.stdout, done.stderr) == ("result\nFalse\n", "a [red]note :smile:\n")


def test_a_killed_command_leaves_the_cursor_visible() -> None:
    shown = run_on_terminal(python=("-c", PROGRAM.replace('print("result")', "import os; os._exit(1)"))).terminal
    assert shown.rfind("\x1b[?25h") > shown.rfind("\x1b[?25l")


def test_the_simulation_shows_its_progress() -> None:
    flags = ("--seeds", "2", "--jobs", "1", "--nodes", "1", "--seconds", "0.1", "--faults", "none")
    # The line grows with the speed that it reports, and the bar shrinks if it does not fit.
    status, shown, stdout = run_on_terminal("sim", *flags, python=("-m", "raftkv"), COLUMNS="120")
    assert (status, json.loads(stdout)["seeds"]) == (0, 2)
    assert f"seeds {FULL_BAR} 2 done, 0 failed" in shown
    assert shown.endswith(ERASE_LINE)
