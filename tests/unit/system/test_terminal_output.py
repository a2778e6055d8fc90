"""What the standard streams pass on to a terminal, and to a pipe."""

import io
import json
import sys
from collections.abc import Callable

import pytest

from raftkv.system import stdio, terminal
from raftkv.system.progress_bars import progress_bars

NAME = "m\x1b]0;MARK\a\x9b\u202e\nFORGED"
ESCAPED = r"m\x1b]0;MARK\a\u009b\u202e\nFORGED"


class Device(io.BytesIO):
    def __init__(self, *, is_terminal: bool) -> None:
        super().__init__()
        self.is_terminal = is_terminal

    def isatty(self) -> bool:
        return self.is_terminal


def written(action: Callable[[], object], name: str, *, is_terminal: bool = True, single_lines: bool = True) -> bytes:
    device = Device(is_terminal=is_terminal)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, name, io.TextIOWrapper(device, "utf-8"))
        stdio.run_command(lambda: (action(), 0)[1], prefix="", single_lines=single_lines)
        return device.getvalue()


@pytest.mark.parametrize("name", ["stdout", "stderr"])
def test_only_a_terminal_gets_escapes(name: str) -> None:
    def show() -> None:
        stream = getattr(sys, name)
        print(NAME, file=stream)
        stdio.print_lines("a\nb", stream)
        stream.buffer.write(b"\xff\x1b\n")
        stdio.unescaped(stream).write("\x1b[0m")
        print("\té", file=stream)

    rest = "\na\nb\n\\xff\\x1b\n\x1b[0m\té\n"
    assert written(show, name).decode() == ESCAPED + rest
    assert written(show, name, single_lines=False).decode() == ESCAPED.replace(r"\n", "\n") + rest
    assert written(show, name, is_terminal=False) == NAME.encode() + b"\na\nb\n\xff\x1b\n\x1b[0m\t\xc3\xa9\n"


def test_a_progress_bar_escapes_its_texts(monkeypatch: pytest.MonkeyPatch) -> None:
    def show() -> None:
        with progress_bars() as bars:
            bars.show(NAME, detail=NAME)

    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setenv("TERM", "xterm")
    shown = written(show, "stderr").decode()
    assert (shown.count(ESCAPED) >= 2, "\x1b]" in shown, "\x1b[?25h" in shown) == (True, False, True)


def test_escaped_json_has_the_same_value_and_is_one_line() -> None:
    text = "".join(map(chr, range(0x3000)))
    assert json.loads(terminal.escaped(json.dumps(text, ensure_ascii=False))) == text
    assert len(terminal.one_line(text).splitlines()) == 1
